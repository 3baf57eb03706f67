"""Runs nginx with the configuration of the manual."""

import os
import re
import shutil
from pathlib import Path

from launcher import Launcher, wait_for_url

MANUAL = Path(__file__).resolve().parents[2] / "docs/reference/http.md"


def start_nginx(launcher: Launcher, nodes: list[str], more: str = "") -> int:
    """Returns the port. `nodes` has the three HTTP addresses, and `more` further lines for the `http` block."""
    port = launcher.port()
    (block,) = re.findall(r"```nginx\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    block = re.sub(r"127.0.0.1:720(\d)", lambda found: nodes[int(found[1]) - 1], block).replace(":8080", f":{port}")
    paths = "".join(f"{name}_temp_path nginx-{name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    file = launcher.directory / f"nginx-{port}.conf"
    process = f"daemon off; master_process off; pid nginx-{port}.pid; error_log stderr; events {{}}"
    file.write_text(f"{process}\nhttp {{ access_log off; {paths}\n{block}{more} }}")
    program = shutil.which("nginx", path=os.environ["PATH"] + ":/usr/sbin") or "nginx"
    launcher.start("nginx", [program, "-e", "stderr", "-p", launcher.directory, "-c", file])
    wait_for_url(f"http://127.0.0.1:{port}/health/live")
    return port
