"""Python nodes with a real Kubernetes API server, from the directory in `TELLWIRE_KUBERNETES`."""

import asyncio
import os
import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import pytest
from conftest import Programs, reserve_ports
from programs.shared import Text

import tellwire


@pytest.fixture
def server(programs: Programs, tmp_path: Path) -> dict[str, Any]:
    """Start an API server on loopback, and provide the arguments with which a node reaches it."""
    if not (directory := os.environ.get("TELLWIRE_KUBERNETES")):
        pytest.skip("TELLWIRE_KUBERNETES is not set")
    port, certificate, key = reserve_ports(3), tmp_path / "server.crt", tmp_path / "server.key"
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test"
    request += " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:false"
    command = [*request.split(), "-out", certificate, "-keyout", key]
    subprocess.run(command, check=True, capture_output=True)
    (tmp_path / "token").write_text("admin")
    (tmp_path / "tokens.csv").write_text("admin,admin,1,system:masters")
    etcd = f"http://127.0.0.1:{port + 1}"
    programs.run(
        f"{directory}/etcd",
        f"--data-dir={tmp_path}/etcd",
        f"--listen-client-urls={etcd}",
        f"--advertise-client-urls={etcd}",
        f"--listen-peer-urls=http://127.0.0.1:{port + 2}",
    )
    programs.run(
        f"{directory}/kube-apiserver",
        *f"--etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={port}".split(),
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--disable-admission-plugins=ServiceAccount",
        f"--tls-cert-file={certificate}",
        f"--tls-private-key-file={key}",
        f"--token-auth-file={tmp_path}/tokens.csv",
        "--service-account-issuer=https://kubernetes.default.svc",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
    )
    url, token_file = f"https://127.0.0.1:{port}", tmp_path / "token"
    return {"url": url, "ca_file": certificate, "token_file": token_file, "namespace": "default"}


@pytest.fixture
def admin(server: dict[str, Any]) -> Iterator[httpx.Client]:
    """Provide a client for the API server, once the server is ready."""
    with httpx.Client(
        base_url=server["url"],
        headers={"Authorization": "Bearer admin"},
        verify=ssl.create_default_context(cafile=server["ca_file"]),
        trust_env=False,
        timeout=30,
    ) as client:
        deadline = time.monotonic() + 180
        while True:
            with suppress(httpx.TransportError):
                if client.get("/api/v1/namespaces/default").is_success:
                    break
            assert time.monotonic() < deadline, "the API server did not start"
            time.sleep(0.25)
        yield client


def test_members_and_clients_use_pods_and_leases(
    server: dict[str, Any], admin: httpx.Client
) -> None:
    pods, first_port = "/api/v1/namespaces/default/pods", reserve_ports(2)
    members = []
    for name, port in (("ada", first_port), ("bob", first_port + 1)):
        container = {
            "name": "it",
            "image": "it",
            "ports": [{"name": "cluster", "containerPort": port}],
        }
        metadata = {"name": name, "labels": {"app": "search"}}
        pod = admin.post(pods, json={"metadata": metadata, "spec": {"containers": [container]}})
        status = {**pod.raise_for_status().json(), "status": {"podIP": "127.0.0.1"}}
        admin.put(f"{pods}/{name}/status", json=status).raise_for_status()
        kubernetes = tellwire.Kubernetes("app=search", protect_oldest=name, **server)
        members.append(
            tellwire.Node("Search", listen=f"tcp://127.0.0.1:{port}", kubernetes=kubernetes)
        )

    @members[1].actor("/user/length", group="lengths")
    def length(text: Text) -> int:
        return len(text.body)

    def costs() -> set[str | None]:
        annotations = [
            pod["metadata"].get("annotations", {}) for pod in admin.get(pods).json()["items"]
        ]
        return {each.get("controller.kubernetes.io/pod-deletion-cost") for each in annotations}

    async def main() -> None:
        client = tellwire.Node(
            "Search", client=True, kubernetes=tellwire.Kubernetes("app=search", **server)
        )
        async with members[0], members[1], client:
            await client.group("lengths").when_members(1)
            assert await client.group("lengths").ask_any(Text("tea"), timeout=30) == 3
            while costs() != {"3", "2"}:
                await asyncio.sleep(0.1)

    asyncio.run(asyncio.wait_for(main(), 120))
    leases = admin.get("/apis/coordination.k8s.io/v1/namespaces/default/leases").json()["items"]
    assert any(lease["metadata"]["name"].startswith("tellwire-cluster-search-") for lease in leases)


def test_incomplete_options_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    with pytest.raises(ValueError, match="pass all of"):
        tellwire.Kubernetes("app=search", namespace="default")
    kubernetes = tellwire.Kubernetes("app=search")
    with pytest.raises(tellwire.StartError, match="needs `listen` and `advertise`"):
        tellwire.Node("Search", kubernetes=kubernetes).start_blocking()
    with pytest.raises(tellwire.StartError, match="does not run in a Kubernetes pod"):
        tellwire.Node("Search", client=True, kubernetes=kubernetes).start_blocking()
