"""The chart's backups and archive, through the loss of all volumes, and its way back to an earlier image."""

import json
import sys
import time
import urllib.request
from pathlib import Path

from containers import IMAGE, ROOT, build_image, docker
from helm import DEFAULTS, Release, backup_names, kubernetes
from launcher import OPENER, wait_for
from pods import Pods
from support import Context, execute, expect, expect_words

# 0.8.0
OLD_RELEASE = "ed40f96"
OLD_LEVEL = 13
OLD_IMAGE = "quorate-test-old"
URL = "s3://backups/db"


def start_bucket(pods: Pods) -> str:
    """Starts a server with S3's API at the host's address in the network of the pods. Returns the values for it."""
    context = pods.network.context
    python = context.python_with("moto[s3]==5.2.7", "flask==3.1.3", "flask-cors==6.0.2")
    host, port = pods.network.subnet[1], context.port()
    context.start("moto", [python, "-m", "moto.server", f"--host={host}", f"--port={port}"])
    create = urllib.request.Request(f"http://{host}:{port}/backups", method="PUT")
    wait_for("the bucket", lambda: OPENER.open(create, timeout=30).status == 200)
    keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
    pods.api.call("POST", f"{pods.path}/secrets", {"metadata": {"name": "keys"}, "stringData": keys})
    return f"bucket.secret=keys,bucket.env.AWS_ENDPOINT_URL=http://{host}:{port},bucket.env.AWS_ALLOW_HTTP=true"


def lose_all_volumes(release: Release) -> None:
    release.helm("uninstall", "--wait", "--cascade=foreground")
    release.operate(["kubectl", "delete", f"pvc/data-{release.name}-1"])


def refused_restore(pods: Pods, values: str) -> str:
    release = Release(pods, "refused")
    refusal = release.refusal("install", f"--set={DEFAULTS},size=1,{values}")
    release.helm("uninstall")
    return refusal


def restore(release: Release, values: str) -> None:
    release.install(f"size=1,{values}")
    release.check(0)
    release.helm("uninstall")


def choose_after_a_failure(release: Release, values: str, backup: str) -> None:
    """Without the hook, as in a parent chart, it is the restore that asks for a choice."""
    release.helm("install", "--no-hooks", f"--set={DEFAULTS},size=1,{values},restore.file=latest")

    def failed_jobs() -> list[str]:
        path = f"/apis/batch/v1/namespaces/{release.pods.namespace}/jobs"
        failed = [
            job["metadata"]["name"]
            for job in release.pods.api.call("GET", path)["items"]
            if job["status"].get("failed")
        ]
        return [name for name in failed if name.startswith(release.name)]

    [job] = wait_for("the failure of the restore", failed_jobs)
    expect_words(release.log(job), backup)
    release.upgrade(f"restore.file={backup}")
    release.check(0)
    release.refuses("restore.file=latest", "needs a new cluster")


def run_bucket(context: Context) -> str:
    with kubernetes(context) as pods:
        expect_words(docker("run", "--rm", "--entrypoint=ls", IMAGE, "/etc/ssl/certs"), "ca-certificates.crt")
        access = start_bucket(pods)
        values = f"size=1,backup.enabled=true,backup.keep=1,backup.url={URL},{access}"
        release = Release(pods, "db")
        expect_words(release.refusal("install", f"--set={DEFAULTS},{values},bucket.secret=typo"), "typo does not exist")
        release.install(values)
        expect(pods.objects("persistentvolumeclaims").keys(), {"data-db-1"}, "the claims")
        release.run("quorate", "put", "app/key", "kept")
        expect_words(release.run_job("backup"), "deleted")
        [good] = backup_names(release.run_job("list"))
        source = f"restore.url={URL},{access}"
        restore(Release(pods, "copy"), f"{source},restore.file=latest")

        lose_all_volumes(release)
        release.install(values)
        expect(backup_names(release.run_job("list"))[0], good, "the oldest backup after one of the empty cluster")
        for file in ("latest", "typo"):
            expect_words(refused_restore(pods, f"{source},restore.file={file}"), good)
        choose_after_a_failure(Release(pods, "chosen"), source, good)
    return "backed up, pruned, listed and restored; after the loss of all volumes, `latest` asks for a choice"


def run_archive(context: Context) -> str:
    with kubernetes(context) as pods:
        release = Release(pods, "db")

        def save(key: str, place: str) -> None:
            """Writes a key, and waits until the archive in this place has it."""
            release.run("quorate", "put", key, "kept")
            written_ms = time.time() * 1000

            def is_saved() -> bool:
                archives = json.loads(release.run("quorate", "status", "--json"))["archives"]
                return any(it["place"].startswith(place) and (it["saved_unix_ms"] or 0) > written_ms for it in archives)

            wait_for(f"the archive in {place}", is_saved)

        def restore_last_change(name: str, values: str, key: str) -> None:
            copy = Release(pods, name)
            copy.install(f"size=1,{values}")
            expect(copy.run("quorate", "get", key), "kept", "the last change")
            copy.helm("uninstall")

        release.install("size=1,archive.enabled=true")
        save("in-claim", "/backups/")
        access = start_bucket(pods)
        release.refuses(f"archive.url={URL},bucket.secret=typo", "typo does not exist")
        release.upgrade(f"archive.url={URL},{access}")
        save("first", URL)
        save("in-bucket", URL)
        expect_words(release.run("quorate", "status"), "has no follower")
        [line] = pods.directory("").glob("*/archive/line-*")
        lose_all_volumes(release)
        restore_last_change("from-bucket", f"restore.url={URL},{access},restore.file=latest", "in-bucket")
        restore_last_change("from-claim", f"restore.claim=db-archive,restore.file=archive/{line.name}", "in-claim")
    return "followed to a claim and to a bucket, and restored the last change from each"


def old_program(context: Context) -> Path:
    if context.old_binary:
        return context.old_binary
    execute(
        [sys.executable, ROOT / "tests/releases/script", "build", OLD_RELEASE, f"--binary=present={context.binary}"]
    )
    target = json.loads(execute(["cargo", "metadata", "--format-version=1", "--no-deps"], cwd=ROOT))["target_directory"]
    return Path(target) / "releases" / OLD_RELEASE / "quick/quorate"


def run_way_back(context: Context) -> str:
    build_image(context, OLD_IMAGE, binary=old_program(context))
    with kubernetes(context) as pods:
        release = Release(pods, "db")
        release.install(f"size=1,image={OLD_IMAGE}")
        release.run("quorate", "put", "app/key", "kept")
        release.upgrade(f"image={IMAGE},holdLevel={OLD_LEVEL},backup.enabled=true,backup.keep=1")
        release.check(0)
        release.upgrade(f"image={OLD_IMAGE}")
        release.check(0)

        source = f"image={OLD_IMAGE},restore.claim=db-backups"
        restore(Release(pods, "only"), f"{source},restore.file=latest")
        release.run_job("backup")
        [newest] = backup_names(release.run_job("list"))
        restore(Release(pods, "named"), f"{source},restore.file={newest}")

        release.upgrade(f"image={IMAGE},holdLevel=0")

        def level() -> int:
            return int(json.loads(release.run("quorate", "status", "--json"))["upgrade"]["level"])

        wait_for("the new level", lambda: level() > OLD_LEVEL)
        # Neither a hold that comes too late nor the override for pods that are down makes the image fit.
        release.refuses(f"image={OLD_IMAGE},holdLevel={OLD_LEVEL},checks.allowUnhealthy=true", "supports only 13")
        expect_words(release.refusal("rollback", "1"), "supports only 13")
    return "went back to 0.8.0, which backs up and restores; after the hold, that image is refused"
