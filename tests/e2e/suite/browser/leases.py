"""Locks with their holder and waiters, revoking a lease, and services that come and go."""

import re
from contextlib import contextmanager

from common import nodes, spawn, watched
from playwright.sync_api import expect


@contextmanager
def running(*args):
    process = spawn(*args)
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


def locks(context):
    tab = watched(context, nodes[0][0], "leases?collection=locks")
    expect(tab.get_by_text("No lock is held.")).to_be_visible()
    rows = tab.get_by_role("table", name="Locks").locator("tbody tr")
    with running("lock", "nightly", "--", "sleep", "600") as holder:
        expect(rows).to_have_count(1)
        with running("lock", "nightly", "--", "sleep", "600") as waiter:
            expect(rows.locator(".badge")).to_have_text(["holder", "waiter 1"])
            first, second = rows.locator("td.mono a").all_inner_texts()
            dialog = tab.get_by_role("dialog")
            tab.get_by_role("button", name="Release…").click()
            expect(dialog).to_contain_text(f"nightly/{first}")
            dialog.get_by_role("button", name="Cancel").click()
            tab.reload()
            expect(rows).to_have_count(2)
            tab.get_by_role("button", name="Release…").click()
            dialog.get_by_role("button", name="Revoke").click()
            expect(rows.locator(".badge")).to_have_text(["holder"])
            expect(rows).to_contain_text(second)
            assert holder.wait(timeout=30) != 0 and waiter.poll() is None
    tab.close()
    print("locks: holder and waiter are told apart, and a confirmed release passes the lock on")


def services(context):
    tab = watched(context, nodes[0][0], "services")
    instances = tab.get_by_role("table", name="Instances")
    with running("register", "web", "127.0.0.1:80", "--tag", "<b>v2</b>", "--meta", "zone=a"), running("register", "web-2", "127.0.0.1:81"):
        expect(instances.locator("tbody tr")).to_have_count(2)
        tab.get_by_role("table", name="Services").get_by_role("link", name="web", exact=True).click()
        expect(tab).to_have_url(re.compile(r"#services\?service=web$"))
        expect(instances.locator("tbody tr")).to_have_count(1)
        for words in ("127.0.0.1:80", "passing", "<b>v2</b>", "zone=a"):
            expect(instances).to_contain_text(words)
    with running("register", "web", "127.0.0.1:82", "--keep-failing", "--health", "tcp://127.0.0.1:82"):
        expect(tab.get_by_role("table", name="Services")).to_contain_text("1 critical")
        expect(instances).to_contain_text("Connection refused")
        overview = watched(context, nodes[0][0])
        expect(overview.locator("#upkeep").get_by_role("link", name="1 instance of 1 service")).to_be_visible(timeout=20000)
        expect(overview.locator(".health.good")).to_have_count(0)
        overview.close()
    expect(tab.get_by_text("No service is registered.")).to_be_visible()
    tab.close()
    print("services: listed with tags and metadata, and gone with their owners")
