"""What an operator can see and set in the virtual host of a deployment."""

import re


def vhost(site):
    return site.url.rpartition("/")[2]


def _queues(site, pattern):
    return (
        f'Q <- rabbit_amqqueue:list(<<"{vhost(site)}">>), '
        "Name <- [binary_to_list(element(4, amqqueue:get_name(Q)))], "
        f're:run(Name, "^{pattern}") /= nomatch'
    )


def own_queues(server, site, pattern="taskmq", *, only="true"):
    found = server.evaluate(f"[Name || {_queues(site, pattern)}, {only}]")
    return sorted(re.findall(r'"([^"]+)"', found))


def _unacknowledged(server, site, pattern):
    """A quorum queue's statistics are seconds old, so its state machine is asked."""
    return int(
        server.evaluate(
            "lists:sum([case amqqueue:is_quorum(Q) of "
            "true -> case ra:local_query(amqqueue:get_pid(Q), "
            "fun rabbit_fifo:query_messages_checked_out/1) of "
            "{ok, {_, Count}, _} -> Count; {error, _} -> 0 end; "  # it is being created
            "false -> [{_, N}] = rabbit_amqqueue:info(Q, [messages_unacknowledged]), N "
            f"end || {_queues(site, pattern)}])"
        )
    )


def unacknowledged(server, site):
    return _unacknowledged(server, site, "celery$")


def copies(server, site):
    return _unacknowledged(server, site, "taskmq.held.")


def consumer_tags(server, site):
    """The consumers of the queue ``celery``."""
    found = server.evaluate(
        "[binary_to_list(proplists:get_value(consumer_tag, C)) "
        f'|| C <- rabbit_amqqueue:consumers_all(<<"{vhost(site)}">>), '
        "proplists:get_value(active, C), "
        'element(4, proplists:get_value(queue_name, C)) == <<"celery">>]'
    )
    return set(re.findall(r'"([^"]+)"', found))


def set_policy(server, site, definition, pattern="^celery$"):
    values = {k: f'<<"{v}">>' if isinstance(v, str) else v for k, v in definition.items()}
    pairs = ", ".join(f'{{<<"{name}">>, {value}}}' for name, value in values.items())
    server.evaluate(
        f'ok = rabbit_policy:set(<<"{vhost(site)}">>, <<"limits">>, <<"{pattern}">>, [{pairs}], 0, '
        '<<"queues">>, <<"tests">>)'
    )


def clear_policy(server, site):
    server.evaluate(f'ok = rabbit_policy:delete(<<"{vhost(site)}">>, <<"limits">>, <<"tests">>)')
