"""Every page: by keyboard, at two sizes, light and dark, looked at by an accessibility checker; live; what a node tells."""

import os
import re

from axe_playwright_python.sync_playwright import Axe
from common import NOISE, go, large, look_up, nodes, problems, screens, search, watched
from playwright.sync_api import expect

SORTS = ["Node", "State", "Share", "Keys", "Data", "Round trip"]
PAGES = ["overview", "ring", "keys", "collections", "leases", "services", "hosts", "users", "transactions", "backups", "node", "metrics", "bench"]
SIZES = {"wide": (1280, 860), "small": (390, 844)}


def alive(context):
    """What a node sees is shown within a second."""
    tab = watched(context, nodes[0][0])
    gaps = tab.evaluate(
        """async () => {
        const { watch } = await import('/ui/live.js');
        const times = [];
        const stop = watch((what) => { if (what === 'state') times.push(performance.now()); });
        await new Promise((done) => setTimeout(done, 6000));
        stop();
        return times.slice(1).map((t, i) => t - times[i]);
      }"""
    )
    assert len(gaps) > 1, f"{len(gaps)} states in six seconds"
    assert max(gaps) < 1000 * NOISE, f"a state came after {max(gaps):.0f} ms"
    tab.goto(f"http://{nodes[0][0]}/ring.yaws")
    expect(tab.locator("h1")).to_have_text("Ring")
    tab.close()
    print(f"live: a state at least every {max(gaps):.0f} ms; Scalaris' /ring.yaws leads to the ring")


def logged(context):
    tab = watched(context, nodes[0][0], "node")
    expect(tab.get_by_role("log")).to_contain_text("kvnode starts")
    expect(tab.get_by_role("log")).to_contain_text("member is up")
    text = tab.get_by_role("log").inner_text()
    for secret in ("greeting", "hello", "owned", "fruit"):
        assert secret not in text, f"the log shows {secret}"
    tab.close()
    print("the end of the log is shown; no key or value is in it")


def benchmark(context):
    """Off where the node does not allow it; else started, watched, stopped, and nothing is left of it."""
    tab = watched(context, large, "bench")
    expect(tab.get_by_text("kvnode --allow-bench")).to_be_visible()
    refused = tab.request.post(f"http://{large}/ui/api/bench/start", data={"seconds": 1})
    assert refused.status == 403 and "--allow-bench" in refused.text(), refused.text()
    tab.close()
    tab = watched(context, nodes[0][0], "bench")
    result = tab.get_by_role("table", name="Result").locator("tbody tr")
    tab.get_by_label("Seconds").fill("3")
    tab.get_by_role("button", name="Start").click()
    expect(tab.get_by_text("Running: 16 clients through 3 nodes")).to_be_visible()
    expect(tab.get_by_text("Done: 16 clients")).to_be_visible(timeout=20000)
    done = [int(n.replace(",", "")) for n in result.locator("td:nth-child(2)").all_inner_texts()]
    assert len(done) == 2 and min(done) > 100, done
    expect(tab.locator(".chart svg").first).to_have_attribute("aria-label", re.compile("latest: reads [1-9]"))
    tab.get_by_label("Seconds").fill("60")
    tab.get_by_role("button", name="Start").click()
    expect(tab.get_by_text("Running: 16 clients")).to_be_visible()
    tab.get_by_role("button", name="Stop").click()
    expect(tab.get_by_text("Stopped: 16 clients")).to_be_visible(timeout=20000)
    go(tab, "keys")
    search(tab, "kvnode-bench-")
    expect(tab.locator("#browse").get_by_role("status")).to_have_text("No key starts with this prefix.")
    tab.close()
    print(f"benchmark: {done[0]} reads and {done[1]} writes in three seconds; another one stopped; no key of theirs is left")


def inspect(tab, name):
    """Takes a screenshot, and reports what is cut off or inaccessible. Returns the number of accessibility findings."""
    wide = tab.evaluate("document.documentElement.scrollWidth - window.innerWidth")
    if wide > 0:
        problems.append(f"{name}: {wide} px wider than the window")
    hidden = tab.evaluate(
        """[...document.querySelectorAll('.scroll, td, th, .tile dd, dt, dd')]
        .filter((e) => e.clientWidth && e.scrollWidth > e.clientWidth + 1 && !(e.closest('thead')?.offsetWidth < 2))
        .map((e) => e.ariaLabel ?? e.textContent)"""
    )
    if hidden:
        problems.append(f"{name}: {', '.join(hidden)} is not seen whole")
    tab.screenshot(path=os.path.join(screens, f"{name}.png"), full_page=True)
    violations = Axe().run(tab).response["violations"]
    for v in violations:
        at = v["nodes"][0]
        problems.append(f"axe: {name}: {v['id']}: {at['html'][:150]}: {at['failureSummary'][:200]}")
    return len(violations)


def look_at_all(browser):
    findings = 0
    # Colours do not depend on the size, nor places on the colours: two of the four pairs show everything.
    for scheme, (size, (width, height)) in zip(("light", "dark"), SIZES.items(), strict=True):
        context = browser.new_context(color_scheme=scheme, viewport={"width": width, "height": height})
        for page in PAGES:
            tab = watched(context, nodes[0][0], page)
            tab.wait_for_timeout(300)
            if page == "keys":
                look_up(tab, "big")
                expect(tab.get_by_role("table", name="Replicas")).to_be_visible()
                expect(tab.get_by_role("table", name="Keys found")).to_be_visible()
            if page == "ring":
                tab.fill("#find", "big")
                expect(tab.get_by_text(re.compile("^Leader "))).to_be_visible()
            findings += inspect(tab, f"{page}-{scheme}-{size}")
            tab.close()
        context.close()
    print(f"accessibility: {findings} findings on {len(PAGES)} pages, light and wide, dark and narrow")


def by_keyboard(context):
    tab = watched(context, nodes[0][0])
    tab.keyboard.press("Tab")
    expect(tab.locator(".skip")).to_be_focused()
    for _ in range(3):
        tab.keyboard.press("Tab")
    expect(tab.locator("nav a[href='#keys']")).to_be_focused()
    tab.keyboard.press("Enter")
    expect(tab.locator("h1")).to_have_text("Keys")
    tab.focus("#key")
    tab.keyboard.type("big")
    tab.keyboard.press("Enter")
    expect(tab.get_by_role("table", name="Keys found").get_by_role("link")).to_have_text(["big"])
    tab.get_by_role("link", name="big").focus()
    tab.keyboard.press("Enter")
    expect(tab.locator("section.card pre.value").first).to_have_text("123456789012345678901234567890")
    tab.keyboard.press("Control+Home")
    tab.locator("nav a[href='#ring']").focus()
    tab.keyboard.press("Enter")
    # The table of the nodes is one stop; the arrow keys go through it, and the picture shows who is meant.
    rows = tab.get_by_role("table", name="Nodes of the ring").locator("tbody tr")
    expect(rows).to_have_count(3)
    tab.get_by_role("region", name="Nodes").focus()
    for _ in range(len(SORTS) + 1):
        tab.keyboard.press("Tab")
    expect(rows.nth(0)).to_be_focused()
    tab.keyboard.press("ArrowDown")
    expect(rows.nth(1)).to_be_focused()
    expect(rows.nth(1)).to_have_class("chosen")
    expect(tab.locator("#picture .lines .successor")).to_have_count(2)
    tab.keyboard.press("Tab")
    expect(rows.nth(2)).not_to_be_focused()
    tab.close()
    print("keyboard: from the first page to a key's value, and through the ring")
