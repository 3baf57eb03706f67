"""Tests backups, archives and jobs on MinIO and SeaweedFS: python3 tests/buckets BINARY [WORD...]

Runs each function `check_*` on both servers, or those whose names, such as `minio-csv_parts_get_one_header`, contain
all words. Needs `minio`, `mc`, `weed`, `openssl`, and a program with the feature `object-store`.
"""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/common"))

import archive
import backups
import disaster
import jobs
import overwrite
import released
from launcher import temporary_launcher
from s3 import MinIO, SeaweedFS
from user import Runner


def main() -> None:
    runner = Runner(Path(sys.argv[1]).resolve())
    with temporary_launcher() as launcher:
        servers = [MinIO(launcher), SeaweedFS(launcher)]
        checks = [
            (f"{server.name}-{name.removeprefix('check_')}", server, check)
            for module in (disaster, overwrite, jobs, backups, archive, released)
            for name, check in vars(module).items()
            if name.startswith("check_")
            for server in servers
            if server.authority or not name.endswith("_with_tls")
        ]
        chosen = [it for it in checks if all(word in it[0] for word in sys.argv[2:])]
        for thread in [runner.start(*it) for it in chosen]:
            thread.join()
    if not chosen:
        sys.exit("no check has these words in its name")
    if runner.failed:
        sys.exit("\n".join([f"{len(runner.failed)} of {runner.count} cases failed:", *sorted(runner.failed)]))
    print(f"all {runner.count} cases passed")


if __name__ == "__main__":
    main()
