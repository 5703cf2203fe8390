"""The overview of a ring named "production" with 1, 3 or 50 nodes, healthy and in an outage. Arguments: as for main.py."""

import json
import os
import re
import shutil
import signal
import sys

from common import HOSTILE, go, nodes, problems, run, spare, watched
from leases import running
from pages import SIZES, inspect
from playwright.sync_api import Locator, Page, expect, sync_playwright

PERCENT = re.compile(r"^\d+ % .* of\s")


def rows(tab: Page, table: str = "Nodes") -> Locator:
    return tab.get_by_role("table", name=table, exact=True).locator("tbody tr")


def findings(tab: Page) -> Locator:
    return tab.locator(".findings > li")


def look(tab: Page, state: str) -> None:
    for size, scheme in (("small", "dark"), ("wide", "light")):
        width, height = SIZES[size]
        tab.set_viewport_size({"width": width, "height": height})
        tab.emulate_media(color_scheme=scheme)
        inspect(tab, f"{len(nodes)}-{state}-{size}")


def healthy(tab: Page, headline: str, meters: list[str]) -> None:
    expect(tab.locator("h1")).to_have_text(headline)
    expect(tab.locator("#ring-name")).to_have_text("production")
    expect(tab).to_have_title(re.compile("production"))
    assert json.loads(run("status", "-o", "json"))["ring_name"] == "production"
    expect(findings(tab)).to_have_count(0)
    for meter in meters:
        expect(rows(tab).locator(f"[data-label={meter}]")).to_have_text([PERCENT] * min(len(nodes), 10))
    expect(rows(tab).last).to_be_in_viewport()
    look(tab, "healthy")


def outage(tab: Page, headline: str, cause: str) -> None:
    expect(tab.locator("h1")).to_have_text(headline)
    expect(findings(tab)).to_have_text([re.compile(f"^Critical.*{cause}")])
    expect(tab.get_by_role("list", name="Consequences")).to_contain_text("no quorum")
    expect(rows(tab).first).to_be_in_viewport()
    look(tab, "outage")


def folders(tab: Page) -> None:
    for key in [f"orders/{i}" for i in range(120)] + ["users/eu/ann", "version"]:
        assert tab.request.post(f"http://{nodes[0][0]}/ui/api/put", data={"key": key, "value": {"type": "string", "text": "v"}}).ok
    go(tab, "keys")
    listed = rows(tab, "Keys found").get_by_role("link")
    expect(listed).to_have_text(["orders/", "users/", "version"])
    look(tab, "folders")
    asked: list[str] = []
    tab.on("request", lambda request: asked.append(request.url))
    run("put", "orders/new", "v")
    tab.wait_for_timeout(2000)
    assert not any(url.endswith("/browse") for url in asked), "a write inside a listed folder made the page read the list again"
    run("put", "carts/1", "v")
    expect(listed).to_have_text(["carts/", "orders/", "users/", "version"])
    run("del", "carts/1")
    expect(listed).to_have_text(["orders/", "users/", "version"])
    for folder in ("users/", "users/eu/"):
        tab.get_by_role("link", name=folder, exact=True).click()
    expect(listed).to_have_text(["users/eu/ann"])
    tab.locator("#browse h2").get_by_role("link", name="users/").click()
    expect(listed).to_have_text(["users/eu/"])


def a_host_dies(tab: Page) -> None:
    go(tab, "hosts")
    with running("agent", "--name", "host-7", "--http-listen", f"{spare}:8500") as agent:
        expect(rows(tab, "Hosts")).to_have_text([re.compile("^host-7alive")])
        assert tab.request.put(f"http://{spare}:8500/v1/agent/service/register", data={"Name": "billing", "Port": 80}).ok
        external = {"Node": "database", "Address": spare, "NodeMeta": {"rack": HOSTILE}}
        assert tab.request.put(f"http://{nodes[0][0]}/v1/catalog/register", data=external).ok
        expect(rows(tab, "Hosts")).to_contain_text(["billing", "onerror"])
        agent.kill()
    go(tab, "overview")
    expect(findings(tab)).to_have_text([re.compile("No heartbeat arrives from 1 host: host-7")])
    expect(tab.get_by_role("list", name="Consequences")).to_contain_text("billing")
    look(tab, "dead-host")
    tab.get_by_role("link", name="host-7").click()
    expect(rows(tab, "Hosts")).to_have_text([re.compile("^host-7dead.*1 of 1 failing")])
    go(tab, "hosts")
    expect(rows(tab, "Hosts")).to_contain_text(["host-7", "database"])
    look(tab, "hosts")
    assert tab.request.put(f"http://{nodes[0][0]}/v1/catalog/deregister", data={"Node": "host-7"}).ok


def one(tab: Page) -> None:
    healthy(tab, "1 node is up", ["Data", "Disk", "CPU"])
    shutil.rmtree(json.loads(run("status", "-o", "json"))["durability"]["disk"]["path"])
    outage(tab, "No quorum: too few nodes can vote", "was deleted or replaced")
    expect(rows(tab)).to_contain_text("disk gone")


def three(tab: Page) -> None:
    healthy(tab, "3 nodes are up", ["Data", "Disk", "CPU"])
    folders(tab)
    a_host_dies(tab)
    go(tab, "overview")
    os.kill(nodes[2][1], signal.SIGKILL)
    address = nodes[2][0].split(":")[0]
    expect(rows(tab).first).to_have_text(re.compile(f"^{address}.*absent"))
    expect(tab.locator("h1")).to_have_text("2 of 3 nodes are up")
    expect(findings(tab)).to_have_text([re.compile(f"^Warning{address}:14195 does not respond")])
    expect(tab.get_by_role("list", name="Consequences")).to_contain_text("fewer than 3 replicas")
    look(tab, "degraded")
    os.kill(nodes[1][1], signal.SIGKILL)
    outage(tab, "No quorum: 1 of 3 nodes is up", "do not respond")
    go(tab, "keys")
    expect(rows(tab, "Keys found").get_by_role("link")).to_have_text(["orders/", "users/", "version"])
    expect(tab.locator("#browse .stale")).to_be_visible()
    go(tab, "hosts")
    expect(rows(tab, "Hosts")).to_contain_text(["database"])
    expect(tab.locator(".stale")).to_be_visible()
    problems[:] = [p for p in problems if not ("status of 503" in p and "/watch_keys" in p)]


def fifty(tab: Page) -> None:
    healthy(tab, "50 nodes are up", ["Data", "CPU"])
    tab.get_by_role("button", name="Show all 50 nodes").click()
    expect(rows(tab).locator("[data-label=CPU]")).to_have_text([PERCENT] * 50)
    tab.get_by_role("button", name="Show fewer").click()
    tab.evaluate("scrollTo(0, 0)")
    for _, pid in nodes[20:]:
        os.kill(pid, signal.SIGKILL)
    outage(tab, "No quorum: 20 of 50 nodes are up", "and 22 more do not respond")
    expect(rows(tab).locator(".badge.bad")).to_have_count(10)
    tab.get_by_role("button", name="CPU").click()
    expect(rows(tab).locator("[data-label=CPU]")).to_have_text([PERCENT] * 10)


def main() -> None:
    with sync_playwright() as p:
        browser = p.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        context = browser.new_context(viewport={"width": 1280, "height": 860}, reduced_motion="reduce")
        expect.set_options(timeout=90000 if len(nodes) > 3 else 40000)
        {1: one, 3: three, 50: fifty}[len(nodes)](watched(context, nodes[0][0]))
        browser.close()
    if problems:
        sys.exit("\n".join(dict.fromkeys(problems)))


if __name__ == "__main__":
    main()
