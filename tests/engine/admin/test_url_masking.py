"""Credentials in URLs are masked wherever a job is shown, and an edit keeps them."""

import json

import pytest
from tests.engine.admin.crawl import dashboard, pages

from taskmq import App, Config
from taskmq.admin.masking.names import SecretNames
from taskmq.admin.masking.secrets import Secrets
from taskmq.cli.main import main
from taskmq.errors import RejectJob
from taskmq.jobs.envelope import load
from taskmq.worker import Worker

URL, SHOWN = "mysql://ada:plum%407731@db/a", "mysql://ada:***@db/a"
mask = Secrets((), SecretNames(["pin"])).mask


@pytest.mark.parametrize(
    ("template", "secret"),
    [
        ("postgresql+psycopg://ada:{}@db:5432/a", "p%40ss"),
        ("redis://:{}@[::1]:6379/0", "1234"),
        ("amqp://ada:{}@mq//", "p@s/s#'"),
        ("amqp://ada:{}@mq//", "a/b?c"),
        ("smtp://ada@example.org:{}@mail.example.org", "plum"),
        ("redis://:{0}@one;redis://:{0}@two", "plum"),
        ("git+https://ada:{}@example.org/a.git@main", "plum"),
        ("cannot reach 'https://{}@example.org/1'", "ghp_7731"),
        ("https://{}:@example.org", "sk_7731"),
        ("https://example.org/?a=1&X-Amz-Signature={0}&pin={0}#access_token={0}", "a%2Fb="),
        ("too many retries (url: /v1?api_key={})", "plum"),
        ("jdbc:sqlserver://db:1433;user=ada;password={};a=1", "plum"),
        ("https://example.org/?to=redis%3A%2F%2Fada%3A{}%40db", "plum"),
        ("('redis://ada:{}...', ...)", "plu"),
    ],
)
def test_a_credential_is_masked_and_the_rest_stays(template, secret):
    shown = template.format("***")
    assert mask(template.format(secret)) == mask(shown) == shown


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://ada@db:5432/a",
        "ssh://git@example.org:team/a.git",
        "http://example.org:8080/@ada?to=ada@example.org&max_tokens=5&token=",
        "http://example.org,ada@example.org",
        "http://[::1]:80/a@b sqlite:///C:/a@b at 10:30 ada@example.org",
    ],
)
def test_a_url_without_credentials_is_unchanged(text):
    assert mask(text) == text


@pytest.mark.parametrize("part", ["a", "a://b:", ":", "?a", "?a=", "%3A%2F%2Fa%3A"])
def test_long_repetitive_text_is_searched_to_its_end(part):
    text = "a://" + part * 50_000
    assert mask(f"{text} {URL}") == f"{text} {SHOWN}"


@pytest.fixture
def app(tmp_path):
    with App(Config(transport=f"sqlite:///{tmp_path}/jobs.db", pool="solo")) as made:
        yield made


@pytest.fixture
def letter(app):
    @app.task(name="copy")
    def copy(source, target):
        raise RejectJob(f"{source} does not accept plum@7731")

    job = copy.delay([{"url": URL}], "a")
    Worker(app).run_until_idle()
    return job


def test_no_page_or_command_shows_a_credential(app, letter, capsys):
    result = app.task(name="locate")(lambda: URL).delay()
    Worker(app).run_until_idle()
    with dashboard(app) as client:
        shown = pages(client, [letter.id, result.id])
    for command in ("jobs", "dlq list", f"inspect {letter.id}", f"inspect {result.id}"):
        for words in (command, f"{command} --json"):
            main([*words.split(), "--transport", app.config.transport])
            shown[words] = capsys.readouterr().out
    assert [name for name, text in shown.items() if "plum" in text] == []
    assert all(SHOWN in shown[f"/jobs/{job.id}"] for job in (letter, result))


def test_an_edit_never_stores_a_masked_url(app, letter):
    with dashboard(app, allow_submit=True) as client:

        def replay(*args):
            return client.post("/api/dead-letters/edit", json={"id": letter.id, "args": args})

        assert replay([{"url": SHOWN + "2"}], "a").status_code == 400
        assert replay([{"url": SHOWN}], SHOWN).status_code == 400
        new = client.post("/api/jobs/submit", json={"task": "copy", "args": [SHOWN, "a"]})
        assert "stands for a hidden value" in new.text
        assert replay([{"url": SHOWN}], "b").status_code == 200
    assert json.loads(bytes(load(letter.record.envelope).args)) == [[{"url": URL}], "b"]
