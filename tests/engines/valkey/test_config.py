"""Redis URLs, TLS, key prefixes and the application's own client."""

from __future__ import annotations

import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.retry import Retry

import rota
from support.ports import reserve_port
from support.proxy import proxy
from support.valkey import APPEND_ONLY, ClusterServer, Server
from support.wait import WAIT_TIMEOUT, until


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A self-signed certificate and its key, valid for localhost but not for 127.0.0.1."""
    path = tmp_path_factory.mktemp("tls") / "server.pem"
    options = "-x509 -nodes -newkey rsa:2048 -subj /CN=localhost -addext subjectAltName=DNS:localhost"
    subprocess.run(["openssl", "req", *options.split(), "-keyout", path, "-out", path], check=True)
    return path


def tls_settings(port: int, certificate: Path) -> tuple[str, ...]:
    files = [word for name in ("cert", "key", "ca-cert") for word in (f"--tls-{name}-file", str(certificate))]
    return "--tls-port", str(port), "--tls-auth-clients", "no", *files


@pytest.fixture(scope="module")
def server(certificate: Path) -> Iterator[dict[str, Any]]:
    """Placeholders for URLs of a server that listens on TCP, TLS and a Unix socket."""
    tls_port = reserve_port()
    settings = (*APPEND_ONLY, *tls_settings(tls_port, certificate), "--unixsocket", "socket")
    with closing(Server(settings=settings)) as server:
        server.execute("ACL", "SETUSER", "shop", "on", ">s3cret", "~*", "&*", "+@all")
        yield {"port": server.port, "tls": tls_port, "socket": server.folder / "socket", "ca": certificate}


@pytest.mark.parametrize(
    "template",
    [
        "valkey://127.0.0.1:{port}/2/",
        "redis://:{port}?db=2",
        "redis://127.0.0.1:{port}/2?username=shop&password=s3cret&client_name=shop",
        "redis://127.0.0.1:{port}/2?health_check_interval=30&socket_timeout=5&socket_connect_timeout=5",
        "redis://127.0.0.1:{port}/2?decode_responses=True&protocol=3&retry_on_timeout=true&max_connections=1",
        "unix://shop:s3cret@{socket}?db=2",
        "redis+socket://{socket}?virtual_host=2",
        "valkey+unix://{socket}?db=2",
        "rediss://127.0.0.1:{tls}/2?ssl_cert_reqs=none",
        "rediss://127.0.0.1:{tls}/2?ssl_cert_reqs=CERT_NONE",
        "rediss://127.0.0.1:{tls}/2?ssl_ca_certs={ca}&ssl_check_hostname=false",
        "valkeys://localhost:{tls}/2?ssl_ca_certs={ca}&ssl_cert_reqs=CERT_REQUIRED&ssl_min_version=771",
        "redis://localhost:{tls}/2?ssl=true&ssl_ca_certs={ca}&ssl_certfile={ca}&ssl_keyfile={ca}",
    ],
)
def test_urls_of_other_libraries(server: dict[str, Any], template: str) -> None:
    with rota.open(template.format(**server)) as store, rota.open(f"redis://127.0.0.1:{server['port']}/2") as plain:
        listener = store.listen("news", timeout=WAIT_TIMEOUT)
        job_id = store.queue("mail").enqueue(template)
        plain.notify("news", "hello")

        assert plain.queue("mail").get_job(job_id).payload == template
        assert next(listener) == "hello"


@pytest.mark.parametrize("scheme", ["rediss", "rediss+cluster", "rediss+sentinel"])
@pytest.mark.parametrize("location", ["localhost:{tls}", "127.0.0.1:{tls}?ssl_ca_certs={ca}"], ids=["issuer", "name"])
def test_certificate_is_verified_by_default(server: dict[str, Any], scheme: str, location: str) -> None:
    options = {"master_name": "main", "connect_timeout": 1} if "sentinel" in scheme else {}
    with pytest.raises(rota.EngineUnavailable, match="CERTIFICATE_VERIFY_FAILED"):
        rota.open(f"{scheme}://{location.format(**server)}", **options)


@pytest.mark.long
def test_cluster_with_tls_and_a_password_function(certificate: Path) -> None:
    port = reserve_port()
    with closing(
        ClusterServer(durable=True, settings=(*tls_settings(port, certificate), "--tls-cluster", "yes"))
    ) as node:
        node.execute("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        until(lambda: b"cluster_state:ok" in node.execute("CLUSTER", "INFO"))
        node.execute("CONFIG", "SET", "requirepass", "token")
        url = f"rediss+cluster://127.0.0.1:{port}"
        with rota.open(url, ssl_cert_reqs=ssl.CERT_NONE, password=lambda: "token") as store:
            assert store.queue("mail").enqueue("job")


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("redis://localhost:0", "port"),
        ("redis://localhost:a:b", "port"),
        ("redis://localhost/name", "database number"),
        ("redis://localhost;redis://localhost:1", "single URL"),
        ("redis://localhost?prefix={shop}", "prefix must"),
        ("redis://localhost?ssl_cert_reqs=required", "needs TLS"),
        ("rediss://localhost?ssl_cert_reqs=maybe", "'maybe'"),
        ("rediss://localhost?ssl_ca_certs=/missing.pem", "missing.pem"),
        ("rediss://localhost?ssl_validate_ocsp=true", "no option"),
        ("redis+unix://run/valkey.sock", "absolute path"),
        ("redis+cluster://localhost/1", "only the database 0"),
        ("sentinel://localhost:26379/0", "master_name"),
    ],
)
def test_invalid_urls(url: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        rota.open(url)


def test_prefixes_separate_jobs_and_channels(valkey_url: str) -> None:
    with (
        rota.open(valkey_url, prefix="shop") as shop,
        rota.open(valkey_url, prefix="shop:") as same,
        rota.open(valkey_url) as other,
    ):
        listener = same.listen("news", timeout=WAIT_TIMEOUT)
        other.notify("news", "other")
        shop.notify("news", "shop")
        shop.queue("mail").enqueue("job")

        assert (same.queues(), other.queues(), next(listener)) == (["mail"], [], "shop")


@pytest.mark.parametrize("settings", [{}, {"protocol": 3, "decode_responses": True, "encoding": "latin-1"}])
def test_own_client_is_used_but_not_closed(server: dict[str, Any], settings: dict[str, Any]) -> None:
    login = redis.UsernamePasswordCredentialProvider("shop", "s3cret")
    with redis.Redis("127.0.0.1", server["port"], 3, credential_provider=login, **settings) as client:
        connection_id = client.client_id()
        with rota.open(client) as store:
            listener = store.listen("news", timeout=WAIT_TIMEOUT)
            store.notify("news", "€")
            store.queue("mail").enqueue("€")
            assert store.queue("mail").claim_one().payload == next(listener) == "€"

        assert client.dbsize()
        assert client.client_id() == connection_id


def test_own_client_neither_repeats_a_write_nor_waits_forever(valkey_url: str) -> None:
    with (
        proxy(valkey_url.replace("valkey:", "redis:")) as network,
        redis.from_url(network.url.partition("?")[0], retry=Retry(NoBackoff(), 5), socket_timeout=None) as client,
        rota.open(client, socket_timeout=2) as store,
    ):
        queue = store.queue("mail")
        queue.enqueue("first")
        network.cut_reply_to = lambda data: b"second" in data
        with pytest.raises(rota.OutcomeUnknown):
            queue.enqueue("second")
        assert queue.stats().pending == 2

        network.freeze()
        with pytest.raises(rota.OutcomeUnknown, match="Timeout"):
            queue.enqueue("third")


def test_async_client_is_refused() -> None:
    with pytest.raises(TypeError, match="synchronous client"):
        rota.open(redis.asyncio.Redis())
