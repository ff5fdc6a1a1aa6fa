"""The ``security_*`` settings: a worker runs only messages that a trusted key has signed."""

import subprocess

import pytest

SIGNED = """
    if "SETTINGS" in os.environ:
        app.conf.update(json.loads(os.environ["SETTINGS"]))
    app.setup_security(digest=None)  # the default of this argument hides security_digest
"""


@pytest.fixture(scope="module")
def site(deploy_for_module, require_server):
    site = deploy_for_module(
        SIGNED,
        task_serializer="auth",
        event_serializer="auth",
        accept_content=["auth"],
        result_accept_content=["json"],
        security_key="ann.key",
        security_key_password=b"secret",
        security_certificate="ann.crt",
        security_cert_store="trusted-*.crt",
        security_digest="sha512",
    )
    for name in ("ann", "trusted-bob", "eve"):
        request = f"req -x509 -newkey rsa:2048 -days 2 -subj /CN={name} -passout pass:secret"
        files = f"-keyout {name}.key -out {name}.crt"
        command = [require_server("openssl"), *request.split(), *files.split()]
        subprocess.run(command, cwd=site.folder, check=True, capture_output=True)
    (site.folder / "trusted-ann.crt").symlink_to("ann.crt")
    site.process = site.worker()
    return site


def call(site, gate, settings):
    """Send a task from a producer with other settings."""
    site.open_gate(gate)
    producer = site.start(
        "-A",
        "proj",
        "call",
        "block",
        "-a",
        f'["{gate}"]',
        "--serializer",
        "auth",
        SETTINGS=settings,
    )
    assert producer.exit_code() == 0


@pytest.mark.shows("setting:security_key", "setting:security_key_password")
@pytest.mark.shows("setting:security_certificate")
def test_a_message_signed_with_any_trusted_key_runs(site):
    assert site.client("echo.delay(41).get(60)") == 41
    call(
        site,
        "bob",
        '{"security_key": "trusted-bob.key", "security_certificate": "trusted-bob.crt"}',
    )
    site.notes("bob", 1)


@pytest.mark.shows("exception:SecurityError")
@pytest.mark.parametrize(
    ("gate", "settings", "reason"),
    [
        pytest.param(
            "stranger",
            '{"security_key": "eve.key", "security_certificate": "eve.crt"}',
            "(?=.*Unknown certificate)",
            marks=pytest.mark.shows("setting:security_cert_store"),
        ),
        pytest.param(
            "digest",
            '{"security_digest": "sha256"}',
            "(?!.*Unknown certificate)",
            marks=pytest.mark.shows("setting:security_digest"),
        ),
    ],
    ids=["stranger", "digest"],
)
def test_a_message_that_fails_verification_does_not_run(site, gate, settings, reason):
    call(site, gate, settings)
    site.process.wait_for_output(f"Can't decode message body{reason}.*SecurityError")
    assert site.client("echo.delay(41).get(60)") == 41
    assert site.notes(gate) == []
