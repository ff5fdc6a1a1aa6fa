-- The public function `submit`, for triggers and for programs in other languages.
--
-- Workers store a declaration of each task (taskmq.transport.documents.declarations), from which these functions build the
-- job that Python would. A "call" is a JSON object with the parameters of `submit`, an `id`, and its time
-- `at`. Until its task is declared, a call waits as a job in a queue that no worker consumes.

CREATE OR REPLACE FUNCTION taskmq.refuse_call(p_call jsonb, p_reason text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'cannot submit % from SQL: %', coalesce(left(p_call->>'task', 200), 'a job'), p_reason
        USING ERRCODE = 'invalid_parameter_value';
END $$;

CREATE OR REPLACE FUNCTION taskmq.declaration_of(p_task text) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT convert_from(data, 'UTF8')::jsonb FROM taskmq.documents
        WHERE kind = '{DECLARATION_KIND}' AND name = p_task);
END $$;

-- A UUID of version 7, or the same bits as a ULID.
CREATE OR REPLACE FUNCTION taskmq.new_job_id(p_now double precision, p_format text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_hex CONSTANT text := lpad(to_hex(floor(p_now * 1000)::bigint), 12, '0') || '7'
        || right(replace(gen_random_uuid()::text, '-', ''), 19);
    v_bits CONSTANT bit(130) := B'00' || ('x' || v_hex)::bit(128);
BEGIN
    IF p_format = 'uuid' THEN
        RETURN v_hex::uuid::text;
    END IF;
    RETURN (
        SELECT string_agg(substr('{ULID_ALPHABET}', substring(v_bits FROM 5 * n + 1 FOR 5)::integer + 1, 1), '' ORDER BY n)
        FROM generate_series(0, 25) AS n);
END $$;

-- One part of a key's template as text, or NULL if the call has no suitable argument for it.
CREATE OR REPLACE FUNCTION taskmq.render_part(p_part jsonb, p_call jsonb) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_value CONSTANT jsonb := CASE WHEN jsonb_typeof(p_part) = 'string' THEN p_part ELSE coalesce(
        p_call->'kwargs'->(p_part->>'name'), p_call->'args'->(p_part->>'position')::integer, p_part->'default'
    ) #> ARRAY(SELECT jsonb_array_elements_text(p_part->'path')) END;
BEGIN
    RETURN CASE
        WHEN p_part->'is_uuid' = 'true' AND v_value #>> '{}' <> 'None' THEN (v_value #>> '{}')::uuid::text
        WHEN jsonb_typeof(v_value) = 'string' OR v_value::text ~ '^-?[0-9]+$' THEN v_value #>> '{}'
        WHEN v_value = 'null' THEN 'None' WHEN v_value = 'true' THEN 'True' WHEN v_value = 'false' THEN 'False'
    END;
END $$;

-- Fill a key's template with the call's arguments. A key that is not a template is returned unchanged.
CREATE OR REPLACE FUNCTION taskmq.render_key(p_template text, p_declared jsonb, p_call jsonb)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_part jsonb;
    v_key text := '';
BEGIN
    IF p_declared->'templates'->p_template IS NULL THEN
        RETURN p_template;
    END IF;
    FOR v_part IN SELECT jsonb_array_elements(p_declared->'templates'->p_template) LOOP
        v_key := v_key || taskmq.render_part(v_part, p_call);
        IF v_key IS NULL THEN
            PERFORM taskmq.refuse_call(p_call, format(
                'its key %s needs text or an integer in the argument %s', p_template, v_part->>'name'));
        END IF;
    END LOOP;
    IF length(v_key) NOT BETWEEN 1 AND {MAX_KEY_LENGTH} THEN
        PERFORM taskmq.refuse_call(p_call, format(
            'its key %s has %s characters; the length must be 1 to {MAX_KEY_LENGTH}', p_template, length(v_key)));
    END IF;
    RETURN v_key;
END $$;

-- A unique or dedup key. If other values could give the same text, their lengths follow, as in `render` in Python.
CREATE OR REPLACE FUNCTION taskmq.render_merging_key(p_template text, p_declared jsonb, p_call jsonb)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_key CONSTANT text := taskmq.render_key(p_template, p_declared, p_call);
    v_part jsonb;
    v_value text;
    v_text text := '';
    v_lengths text := '';
    v_is_ambiguous boolean := false;
BEGIN
    FOR v_part IN SELECT jsonb_array_elements(p_declared->'templates'->p_template) LOOP
        IF jsonb_typeof(v_part) = 'string' THEN
            v_text := v_text || (v_part #>> '{}');
            CONTINUE;
        END IF;
        IF v_value IS NOT NULL THEN
            v_is_ambiguous := v_is_ambiguous OR strpos(v_value || v_text, v_text) <> length(v_value) + 1;
            v_lengths := v_lengths || ':' || length(v_value);
        END IF;
        v_value := taskmq.render_part(v_part, p_call);
        v_text := '';
    END LOOP;
    RETURN CASE WHEN v_is_ambiguous THEN v_key || ' #lengths' || v_lengths ELSE v_key END;
END $$;

-- The fields of a call's envelope, apart from its version, id and arguments.
CREATE OR REPLACE FUNCTION taskmq.fields_of_call(p_call jsonb, p_declared jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    v_fields jsonb := p_declared->'fields';
    v_at CONSTANT double precision := p_call->>'at';
    v_queue CONSTANT text := coalesce(p_call->>'queue', v_fields->>'queue');
    v_rules CONSTANT jsonb := p_declared->'queues'->v_queue;
    v_eta CONSTANT double precision := greatest(
        (p_call->>'eta')::double precision, v_at + (v_fields->>'eta')::double precision);
    v_limits jsonb := coalesce(v_rules->'limits', '[]');
    v_key text;
BEGIN
    IF p_declared->>'refusal' IS NOT NULL THEN
        PERFORM taskmq.refuse_call(p_call, (p_declared->>'refusal') || '. Submit it from Python or over HTTP');
    ELSIF p_declared ? 'hashes_keys' AND p_call ? 'key' THEN
        PERFORM taskmq.refuse_call(p_call, 'key has to be hashed with encryption_keys. Leave it out, or submit over HTTP');
    ELSIF v_queue IS NULL THEN
        PERFORM taskmq.refuse_call(p_call, 'a Python function chooses its queue. Pass queue => ...');
    END IF;
    IF v_fields ? 'limits' THEN
        SELECT jsonb_agg(
            one || jsonb_build_object('key', taskmq.render_key(one->>'key', p_declared, p_call)) ORDER BY n
        ) || v_limits INTO v_limits FROM jsonb_array_elements(v_fields->'limits') WITH ORDINALITY AS own (one, n);
    END IF;
    IF v_fields ? 'fair' THEN
        v_key := taskmq.render_key(v_fields#>>'{fair,key}', p_declared, p_call);
        v_fields := jsonb_set(v_fields, '{fair}', jsonb_build_object(
            'key', v_key, 'weight', coalesce(v_rules->'fair_weights'->v_key, '1')));
    END IF;
    IF v_fields ? 'unique' THEN
        v_fields := jsonb_set(v_fields, '{unique}', v_fields->'unique' || jsonb_build_object(
            'key', taskmq.render_merging_key(v_fields#>>'{unique,key}', p_declared, p_call),
            'deadline', CASE WHEN v_fields->'unique' ? 'deadline'
                THEN greatest(v_eta, v_at + (v_fields#>>'{unique,deadline}')::double precision) END));
    END IF;
    RETURN jsonb_strip_nulls(v_fields || jsonb_build_object(
        'task', p_call->'task', 'queue', v_queue, 'key', p_call->'key', 'enqueued_at', v_at, 'eta', v_eta,
        'priority', coalesce(p_call->'priority', v_fields->'priority'),
        'expires_at', v_at + (v_fields->>'expires_at')::double precision,
        'limits', nullif(v_limits, '[]'), 'dedup', taskmq.render_merging_key(v_fields->>'dedup', p_declared, p_call)));
END $$;

-- Store the job of a call, in the encoding of wire.py. Returns its id, or that of the job that has its key.
-- `p_has_waited` is for deferred work: the call has claimed its key already, and was accepted.
CREATE OR REPLACE FUNCTION taskmq.store_call(p_now double precision, p_call jsonb, p_declared jsonb, p_has_waited boolean)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    f CONSTANT jsonb := taskmq.fields_of_call(p_call, p_declared);
    v_id CONSTANT text := p_call->>'id';
    v_head CONSTANT text := '{ENVELOPE_ID_PREFIX}' || to_json(v_id)::text;
    -- Readers search JSON text for names, so it has to be compact, as that of `json_strip_nulls` is.
    v_envelope CONSTANT bytea := convert_to(format('%s,"args":%s,"kwargs":%s,%s',
        v_head, p_call->'args', p_call->'kwargs', substr(json_strip_nulls(f::json)::text, 2)), 'UTF8');
    v_shape CONSTANT jsonb := jsonb_build_object(
        'task', f->'task', 'queue', f->'queue', 'priority', f->'priority', 'expires_at', f->'expires_at',
        'result_ttl', f->'result_ttl', 'keep_result', f->'store_result', 'on_receipt', f->>'ack' = 'on_receipt',
        'max_deliveries', f->'max_deliveries', 'limits', json_strip_nulls((f->'limits')::json)::text);
    v_link jsonb := jsonb_build_object('fair_key', f#>'{fair,key}', 'fair_weight', f#>'{fair,weight}');
    v_capacity CONSTANT jsonb := p_declared->'queues'->(f->>'queue')->'capacity';
    v_answer json;
BEGIN
    IF length(v_envelope) > (p_declared->>'max_bytes')::bigint THEN
        PERFORM taskmq.refuse_call(p_call, format(
            'it has %s bytes, over the limit of %s (max_message_bytes). Pass a reference to the data',
            length(v_envelope), p_declared->>'max_bytes'));
    END IF;
    IF NOT p_has_waited THEN
        v_link := v_link || jsonb_build_object('capacity', v_capacity->'limit', 'overflow', v_capacity->'overflow');
    END IF;
    IF f ? 'key' AND NOT p_has_waited THEN
        v_link := v_link || jsonb_build_object('key', f->'key', 'key_ttl', f->'key_ttl', 'fingerprint',
            '{SQL_FINGERPRINT_PREFIX}' || left(encode(sha256(convert_to(
                jsonb_build_array(f->'task', p_call->'args', p_call->'kwargs')::text, 'UTF8')), 'hex'), 32));
    END IF;
    IF f ? 'unique' THEN
        v_link := v_link || jsonb_build_object(
            'unique', (p_declared->>'unique_prefix') || (f#>>'{unique,key}'),
            'deadline', coalesce(f#>>'{unique,deadline}', ''),
            'until_finished', f->'unique' @> '{"until": "finished"}'
        ) || CASE WHEN f->'unique' ? 'debounce' THEN jsonb_build_object(
            'id_prefix', '{ENVELOPE_ID_PREFIX}', 'after_id', length(v_head), 'eta', f->'eta', 'replacement', v_shape
        ) ELSE jsonb_build_object('due_at', coalesce(f->'eta', '0'), 'expires_at', f->'expires_at') END;
    END IF;
    -- `store_jobs` is slower, and a trigger may run for thousands of rows.
    IF jsonb_strip_nulls(v_link) = '{}' AND NOT f ? 'limits' AND NOT p_has_waited THEN
        IF taskmq.submit_one(
            p_now, v_id, f->>'queue', (f->>'priority')::smallint, f->>'task', (f->>'eta')::double precision,
            (f->>'expires_at')::double precision, (f->>'result_ttl')::double precision, (f->>'store_result')::boolean,
            f->>'ack' = 'on_receipt', (f->>'max_deliveries')::integer, NULL, v_envelope, true
        ) THEN
            RETURN v_id;
        END IF;
    END IF;
    v_answer := taskmq.store_jobs(
        p_now, ARRAY[v_id], NULL,
        json_strip_nulls(json_build_array(v_shape || jsonb_build_object('eta', f->'eta', 'key', f->'key'))),
        ARRAY[length(v_envelope)], v_envelope, json_strip_nulls(json_build_array(v_link)), NULL, NULL,
        nullif(p_has_waited, false), CASE WHEN p_has_waited THEN '{BRIEF_WAIT}' END, p_has_waited);
    IF v_answer->>'refused' IS NOT NULL THEN
        RAISE EXCEPTION '%', v_answer->>'message' USING ERRCODE = v_answer->>'refused', DETAIL = v_answer->>'why';
    END IF;
    RETURN coalesce(v_answer->0->>0, v_id);
END $$;

-- The oldest jobs that wait for a task's declaration.
CREATE OR REPLACE FUNCTION taskmq.undeclared_jobs(p_task text, p_limit integer) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT seq FROM taskmq.jobs WHERE phase = {READY} AND queue = '{UNDECLARED_PREFIX}' || p_task
        ORDER BY priority DESC, rank, seq LIMIT p_limit);
END $$;

-- Deferred work: store some waiting calls of a task anew, as it is now declared. They keep their ids.
CREATE OR REPLACE FUNCTION taskmq.apply_declaration(
    p_task text, p_now double precision, INOUT queues text[], INOUT ended text[]
) LANGUAGE plpgsql AS $$
DECLARE
    v_seqs bigint[];
    r taskmq.jobs;
    v_envelope jsonb;
    v_call jsonb;
    v_declared jsonb;
    v_id text;
BEGIN
    IF NOT EXISTS (SELECT 1 FROM taskmq.documents WHERE kind = '{DECLARATION_KIND}' AND name = p_task) THEN
        RETURN;
    END IF;
    v_seqs := taskmq.undeclared_jobs(p_task, {SLICE} / 400);  -- a slice has 50 such items
    IF cardinality(v_seqs) = 0 THEN
        RETURN;
    END IF;
    FOR r IN SELECT * FROM taskmq.jobs WHERE seq = ANY (v_seqs) ORDER BY seq + 0 FOR UPDATE NOWAIT LOOP
        BEGIN
            v_declared := coalesce(v_declared, taskmq.declaration_of(p_task));
            v_envelope := convert_from(r.envelope, 'UTF8')::jsonb;
            v_call := v_envelope#>'{headers,call}';
            IF v_call->>'id' IS DISTINCT FROM r.id OR v_envelope ? 'codec' OR r.limits IS NOT NULL THEN
                PERFORM taskmq.refuse_call(v_envelope, 'Python has written this job. Replay it in another queue');
            END IF;
            v_call := v_call || jsonb_build_object(
                'args', coalesce(v_envelope->'args', '[]'), 'kwargs', coalesce(v_envelope->'kwargs', '{}'),
                'eta', coalesce(v_envelope->'eta', v_call->'eta'));  -- it may have been rescheduled
            DELETE FROM taskmq.jobs WHERE seq = r.seq;
            v_id := taskmq.store_call(p_now, v_call, v_declared, true);
            UPDATE taskmq.keys
            SET job_id = v_id, expires_at = r.enqueued_at + (v_declared#>>'{fields,key_ttl}')::double precision
            WHERE key = (SELECT key FROM taskmq.keys WHERE key = r.key AND job_id = r.id FOR UPDATE NOWAIT);
            IF FOUND THEN
                PERFORM taskmq.record_key_ttl(r.key, v_id, (v_declared#>>'{fields,key_ttl}')::double precision, NULL);
            END IF;
            IF v_id <> r.id THEN  -- it was merged, so it shares that job's outcome
                r.phase := {WAITING};
                r.state := 'WAITING';
                INSERT INTO taskmq.jobs SELECT r.*;
                SELECT * INTO queues, ended FROM taskmq.follow_job(r.seq, v_id, p_now, queues, ended);
            END IF;
        EXCEPTION WHEN data_exception OR integrity_constraint_violation OR program_limit_exceeded THEN
            PERFORM taskmq.save(taskmq.dead_letter(r, 'submit_refused', p_now, json_build_object(
                'type', 'ConfigError', 'message', SQLERRM)::text, '"submit_refused"'));
            PERFORM taskmq.reorder(ARRAY[r.seq]);
            SELECT * INTO queues, ended FROM taskmq.propagate_failure(ARRAY[r.id], p_now, queues, ended || r.id);
        END;
    END LOOP;
    PERFORM taskmq.defer(p_now, json_build_object('do', 'declare', 'task', p_task));
END $$;

-- Store a valid call as its task's job, or let it wait for the declaration.
CREATE OR REPLACE FUNCTION taskmq.accept_call(p_now double precision, p_call jsonb, p_arguments jsonb, p_declared jsonb)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    v_task CONSTANT text := p_call->>'task';
    v_id text;
BEGIN
    IF p_declared IS NOT NULL THEN
        IF cardinality(taskmq.undeclared_jobs(v_task, 1)) = 0 THEN
            RETURN taskmq.store_call(p_now, p_call || p_arguments, p_declared, false);
        END IF;
        -- It must not overtake the calls that still wait.
        PERFORM taskmq.announce_within(taskmq.fields_of_call(p_call || p_arguments, p_declared)->>'queue');
    END IF;
    v_id := taskmq.store_call(p_now, p_call - '{queue,eta,priority}'::text[] || p_arguments, jsonb_build_object(
        'max_bytes', greatest({MAX_UNDECLARED_BYTES}, 2 * (p_declared->>'max_bytes')::bigint),
        'fields', jsonb_build_object(
            'queue', '{UNDECLARED_PREFIX}' || v_task, 'headers', jsonb_build_object('call', p_call), 'priority', 0,
            'ack', 'on_success', 'max_deliveries', 1, 'store_result', true, 'result_ttl', {DAY}, 'key_ttl', {DAY}
        )), false);
    IF p_declared IS NULL THEN
        RAISE WARNING 'no worker has declared the task % yet: its job waits in the queue %',
            v_task, '{UNDECLARED_PREFIX}' || v_task;
    END IF;
    -- A worker that declares the task before this transaction commits does not see the job.
    PERFORM taskmq.defer(p_now, json_build_object('do', 'declare', 'task', v_task));
    RETURN v_id;
END $$;

-- Submit a job in the caller's transaction, and return its id. docs/howto/other-languages.md describes it.
CREATE OR REPLACE FUNCTION taskmq.submit(
    task text, args jsonb DEFAULT NULL, kwargs jsonb DEFAULT NULL, queue text DEFAULT NULL,
    eta timestamptz DEFAULT NULL, priority integer DEFAULT NULL, key text DEFAULT NULL
) RETURNS text LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET enable_mergejoin = off SET jit = off SET extra_float_digits = 1 AS $$
DECLARE
    v_now CONSTANT double precision := taskmq.instant(NULL);
    v_declared CONSTANT jsonb := taskmq.declaration_of(task);
    v_arguments CONSTANT jsonb := jsonb_build_object('args', coalesce(args, '[]'), 'kwargs', coalesce(kwargs, '{}'));
    v_call CONSTANT jsonb := jsonb_strip_nulls(jsonb_build_object(
        'task', task, 'queue', queue, 'eta', extract(epoch FROM eta), 'priority', priority, 'key', key,
        'id', taskmq.new_job_id(v_now, v_declared->>'id_format'), 'at', v_now));
    v_problem CONSTANT text := CASE
        WHEN coalesce(task, '') !~ '^\S(.*\S)?$' THEN 'task must be a name without surrounding whitespace'
        WHEN queue !~ '^\S(.*\S)?$' THEN 'queue must be a name without surrounding whitespace'
        WHEN starts_with(queue, '{UNDECLARED_PREFIX}') THEN 'the queues {UNDECLARED_PREFIX}* are reserved'
        WHEN jsonb_typeof(args) <> 'array' THEN 'args must be a JSON array. Pass an object as kwargs => ...'
        WHEN jsonb_typeof(kwargs) <> 'object' THEN 'kwargs must be a JSON object. Pass an array as args => ...'
        WHEN NOT isfinite(eta) OR eta NOT BETWEEN '0001-01-02' AND '9999-01-01' THEN 'eta must be in the years 1 to 9998'
        WHEN priority NOT BETWEEN -9 AND 9 THEN 'priority must be from -9 to 9'
        WHEN key = '' THEN 'key must not be empty'
        WHEN pg_column_size(v_arguments) > {MAX_JSON_DEPTH} AND v_arguments @? 'strict $.*.**{{MAX_JSON_DEPTH}}'
            THEN 'its arguments are nested more than {MAX_JSON_DEPTH} levels deep. Pass such data as text'
    END;
BEGIN
    IF v_problem IS NOT NULL THEN
        PERFORM taskmq.refuse_call(v_call, v_problem);
    END IF;
    IF octet_length(concat(task, queue, key)) <= {SAFE_INDEX_BYTES} THEN
        RETURN taskmq.accept_call(v_now, v_call, v_arguments, v_declared);
    END IF;
    BEGIN  -- a subtransaction, which ordinary calls must not pay for
        RETURN taskmq.accept_call(v_now, v_call, v_arguments, v_declared);
    EXCEPTION WHEN program_limit_exceeded THEN
        PERFORM taskmq.refuse_call(
            v_call, 'task, queue and key are too long for an index. Keep them under {SAFE_INDEX_BYTES} bytes together');
    END;
END $$;
