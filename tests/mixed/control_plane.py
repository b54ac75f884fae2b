"""Runs `etcd` and a Kubernetes API server on loopback."""

import secrets
import ssl
import subprocess
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path
from tempfile import TemporaryDirectory

from processes import TIMEOUT, CheckError, eventually, reserve_endpoint, stop
from storage import require_equal

# The certificate is its own trust anchor. Its key also signs the tokens of service accounts.
CERTIFICATE_COMMAND = """
    openssl req -x509 -newkey rsa:2048 -nodes -keyout server.key -out server.crt -subj /CN=api
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"""
ETCD_FLAGS = """
    --data-dir=etcd --unsafe-no-fsync --listen-client-urls={etcd} --advertise-client-urls={etcd}
    --listen-peer-urls={peer}"""
API_SERVER_FLAGS = """
    --etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={port}
    --advertise-address=127.0.0.1 --endpoint-reconciler-type=none
    --service-cluster-ip-range=10.96.0.0/24
    --tls-cert-file=server.crt --tls-private-key-file=server.key
    --token-auth-file=tokens.csv --authorization-mode=RBAC
    --service-account-issuer=https://127.0.0.1:{port}
    --service-account-key-file=server.crt --service-account-signing-key-file=server.key"""


def start_control_plane(programs: Path, cleanup: ExitStack) -> str:
    """Starts an empty control plane, and returns the URL that `node/singleton.rs` takes for it."""
    folder = Path(cleanup.enter_context(TemporaryDirectory()))
    etcd, peer = (reserve_endpoint(cleanup).replace("tcp:", "http:") for _ in range(2))
    port = int(reserve_endpoint(cleanup).rpartition(":")[2])
    token = secrets.token_hex()
    (folder / "server").write_text(f"https://127.0.0.1:{port}")
    (folder / "token").write_text(token)
    (folder / "tokens.csv").write_text(f"{token},admin,1,system:masters")
    subprocess.run(CERTIFICATE_COMMAND.split(), cwd=folder, capture_output=True, check=True)

    log = cleanup.enter_context((folder / "log").open("w"))
    for name, flags in (("etcd", ETCD_FLAGS), ("kube-apiserver", API_SERVER_FLAGS)):
        arguments = flags.format(etcd=etcd, peer=peer, port=port).split()
        command = [str(programs.absolute() / name), *arguments]
        process = subprocess.Popen(command, cwd=folder, stdout=log, stderr=log, text=True)
        cleanup.callback(stop, process)
    try:
        eventually(lambda: require_ready(port, folder / "server.crt", token))
    except CheckError as error:
        raise CheckError(f"{error}\n{(folder / 'log').read_text()[-4096:]}") from error
    return f"kubernetes:{folder}"


def require_ready(port: int, certificate: Path, token: str) -> None:
    context = ssl.create_default_context(cafile=certificate)
    try:
        for path in ("/readyz", "/api/v1/namespaces/default"):
            api = HTTPSConnection("127.0.0.1", port, timeout=TIMEOUT, context=context)
            with closing(api):
                api.request("GET", path, headers={"Authorization": f"Bearer {token}"})
                require_equal((path, api.getresponse().status), (path, 200))
    except OSError as error:
        raise CheckError(f"the API server does not answer: {error}") from error
