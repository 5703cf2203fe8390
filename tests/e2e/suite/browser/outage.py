"""The dashboard of a durable ring with zones: healthy, with a lost disk, and with two of three nodes down. Arguments: as for main.py."""

import json
import os
import re
import shutil
import signal
import sys
from contextlib import ExitStack

from common import nodes, problems, run, watched
from leases import running
from pages import SIZES, inspect
from playwright.sync_api import expect, sync_playwright

HOME = nodes[0][0]
# Each view, and what it shows both from a quorum and from one replica.
VIEWS = {
    "keys": ("keys?key=session/7", ["greeting", "ann", "expires in"]),
    "collection": ("keys?collection=jobs&prefix=mail/&key=mail/1", ["mail/2", "to ann"]),
    "collections": ("leases", ["jobs", "services"]),
    "locks": ("leases?collection=locks", ["nightly", "holder", "waiter 1"]),
    "services": ("services", ["127.0.0.1:80", "1 passing", "zone=a"]),
}


def fill(processes):
    run("put", "greeting", "hello")
    run("put", "session/7", "ann", "--ttl", "1h")
    run("put", "mail/1", "to ann", "--collection", "jobs", "--ttl", "1h")
    run("put", "mail/2", "to bob", "--collection", "jobs")
    processes.enter_context(running("register", "web", "127.0.0.1:80", "--tag", "v2", "--meta", "zone=a", "--ttl", "10m"))
    for _ in range(2):
        processes.enter_context(running("lock", "nightly", "--ttl", "10m", "--", "sleep", "600"))


def look_at_views(contexts, state, connection):
    for size, context in contexts.items():
        for name, (url, texts) in VIEWS.items():
            tab = watched(context, HOME, url, connection)
            for words in texts:
                expect(tab.locator("main")).to_contain_text(words, use_inner_text=True)
            expect(tab.get_by_text("Loading…").locator("visible=true")).to_have_count(0)
            labels = tab.locator(".stale:visible")
            if state == "healthy":
                expect(labels).to_have_count(0)
                expect(tab.locator("#banner")).to_be_hidden()
            else:
                expect(labels).to_have_count(tab.locator(".panel:visible").count())
                expect(tab.locator("#banner")).to_contain_text("No quorum")
                expect(tab.locator("main button.danger:enabled:visible")).to_have_count(0)
            inspect(tab, f"{state}-{name}-{size}")
            tab.close()


def ring_picture(context):
    tab = watched(context, HOME, "ring")
    legend = tab.get_by_role("list", name="Legend").get_by_role("listitem")
    expect(legend).to_have_text([re.compile("^zone ")] * 3 + ["this node"])
    status = json.loads(run("status", "-o", "json", node=2))
    shutil.rmtree(status["durability"]["disk"]["path"])
    expect(legend.filter(has_text="is impaired: disk gone")).to_have_count(1, timeout=30000)
    # Breaking one link needs root, so the page gets the node's own state with such a link added.
    state = tab.evaluate("import('/ui/live.js').then(({ live }) => ({ state: live.state, chord: live.chord }))")
    state["state"]["status"]["availability"]["relayed_links"] = [state["state"]["members"][:2]]
    events = "retry: 50\n" + "".join(f"event: {name}\ndata: {json.dumps(data)}\n\n" for name, data in state.items())
    inspect(tab, "impaired-ring")
    tab.route(re.compile("/events"), lambda route: route.fulfill(content_type="text/event-stream", body=events))
    tab.reload()
    expect(legend.filter(has_text="broken link, relayed")).to_have_count(1)
    expect(tab.locator("#picture .lines .broken")).to_have_count(1)
    expect(tab.locator("#picture .node.troubled")).to_contain_text("disk gone")
    tab.close()


def first_screen(contexts):
    for size, context in contexts.items():
        tab = watched(context, HOME, "overview", "no quorum")
        expect(tab.locator("#connection")).to_have_class("bad")
        expect(tab.locator("h1")).to_contain_text("No quorum")
        for address, _ in nodes[1:]:
            expect(tab.locator(".findings")).to_contain_text(address.split(":")[0])
        expect(tab.locator(".health ol li").first).to_be_in_viewport()
        expect(tab.locator(".health .good")).to_have_count(0)
        inspect(tab, f"outage-overview-{size}")
        for page in ("ring", "transactions", "backups", "node", "metrics", "bench"):
            tab.click(f"nav a[href='#{page}']")
            expect(tab.locator("#banner")).to_contain_text("No quorum")
        tab.close()


def errors_are_not_empty_results(context):
    error = {"error": {"code": "KV-OP-001", "message": "refused for this test", "cause": "a test", "fix": "none"}}
    tab = context.new_page()
    tab.route("**/ui/api/**", lambda route: route.fulfill(status=503, json=error))
    for url in [url for url, _ in VIEWS.values()] + ["overview", "hosts", "users", "transactions", "backups", "node", "metrics", "bench"]:
        tab.goto(f"http://{HOME}/#{url}")
        expect(tab.locator("main .said.bad:visible").first).to_contain_text("refused for this test")
        expect(tab.locator("main .empty:visible")).to_have_count(0)
    tab.close()


def a_silent_node_is_not_live(context):
    tab = watched(context, HOME, "overview", "no quorum")
    os.kill(nodes[0][1], signal.SIGSTOP)
    try:
        expect(tab.locator("#connection")).to_have_text("disconnected")
    finally:
        os.kill(nodes[0][1], signal.SIGCONT)
    expect(tab.locator("#connection")).to_have_text("no quorum")
    tab.close()


def main():
    with sync_playwright() as p, ExitStack() as processes:
        browser = p.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        contexts = {size: browser.new_context(viewport={"width": width, "height": height}) for size, (width, height) in SIZES.items()}
        expect.set_options(timeout=20000)
        fill(processes)
        look_at_views(contexts, "healthy", "live")
        errors_are_not_empty_results(contexts["wide"])
        ring_picture(contexts["wide"])
        for _, pid in nodes[1:]:
            os.kill(pid, signal.SIGKILL)
        first_screen(contexts)
        before = len(problems)
        look_at_views(contexts, "outage", "no quorum")
        problems[before:] = [p for p in problems[before:] if not ("status of 503" in p and "/watch_keys" in p)]
        a_silent_node_is_not_live(contexts["wide"])
        browser.close()
    if problems:
        sys.exit("\n".join(dict.fromkeys(problems)))


main()
