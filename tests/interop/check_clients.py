"""Two Python clients: etcd3gw, which speaks JSON, and aetcd, which speaks gRPC."""

from pathlib import Path

from support import Cluster, Context, execute


def run(context: Context) -> str:
    packages = ["etcd3gw==2.8.0", "aetcd==1.0.0"]
    python, cluster = context.python_with(*packages), Cluster(context)
    execute([python, Path(__file__).with_name("use_clients.py"), cluster.etcd[2]])
    return ", ".join(packages)
