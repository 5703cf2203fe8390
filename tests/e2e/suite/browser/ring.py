"""The ring in the dashboard: a thousand nodes, one that dies, one that is drained."""

import json
import math
import os
import re
import signal
import subprocess
import time

from common import NOISE, go, large, look_up, nodes, program, run, screens, spare, watched
from playwright.sync_api import BrowserContext, expect

DRAW_MILLISECONDS_MAX = 200 * NOISE
# While the pointer moves: half of the frames, and 95 of 100.
FRAME_MILLISECONDS_MAX = (34 * NOISE, 150 * NOISE)

started = []


def held_by_all(context):
    """Three nodes hold three replicas: each node's page tells the same number of keys for all of them, not its own only."""
    tab = watched(context, nodes[0][0], "ring")
    cells = tab.get_by_role("table", name="Nodes of the ring").locator("tbody td:nth-child(4)")
    expect(cells).to_have_count(3)
    own = tab.evaluate("import('/ui/live.js').then(m => m.live.state.status.keys)")
    assert own > 3, f"only {own} keys"
    expect(cells).to_have_text([str(own)] * 3, timeout=20000)
    tab.close()
    print(f"each of three nodes is shown with all {own} keys")


def pictured(context: BrowserContext) -> None:
    """Each node once, its successors, a key's replicas and leader, and a transfer."""
    tab = watched(context, nodes[0][0], "ring")
    picture = tab.locator("#picture")
    expect(picture.locator(".node.well")).to_contain_text([re.compile(r"3[2-4]\.\d %")] * 3, timeout=20000)
    picture.locator(".node.self circle").last.click()
    expect(picture.locator(".lines .successor")).to_have_count(2)
    expect(tab.get_by_role("list", name="Chosen node")).to_contain_text("this node's own tables")
    expect(picture.locator(".marks .partner")).to_have_count(2)
    expect(tab.get_by_role("list", name="Chosen node")).to_contain_text("must not fail together with any of")
    tab.fill("#find", "big")
    expect(picture.locator(".marks .position")).to_have_count(1)
    located = json.loads(run("locate", "big", "-o", "json"))
    expect(picture.locator(".lines .lookup")).to_have_count(len(located["lookup_path"]) - 1)
    expect(tab.get_by_role("list", name="Replicas of the key")).to_contain_text(located["explanation"][1])
    expect(picture.locator(".marks .key")).to_have_text(f"partition {located['partition']}")
    expect(picture.locator(".lines .leader")).to_have_count(1)
    expect(picture.locator(".lines .replica")).to_have_count(2)
    # A real transfer ends too soon to be seen reliably.
    sender, receiver = (m["node"] for m in json.loads(run("members", "-o", "json"))["members"][:2])
    transfer = {"from": sender, "to": receiver, "partitions": 7, "remaining_bytes": 2048, "is_outrun": False}
    tab.route("**/transfers", lambda route: route.fulfill(json={"transfers": [transfer], "members_unknown": 0}))
    expect(picture.locator(".lines .transfer")).to_have_count(1)
    expect(tab.get_by_role("list", name="Legend")).to_contain_text("is receiving 7 partitions, 2.0 KiB left")
    tab.unroute("**/transfers")
    expect(picture.locator(".lines .transfer")).to_have_count(0)
    tab.close()
    print("the picture: nodes, successors, a key's replicas and leader, a transfer")


def uneven(context: BrowserContext) -> None:
    """Three of seven nodes hold nearly all data, in equal shares of the replicas."""
    tab = watched(context, nodes[0][0], "ring")
    expect(tab.locator("#picture .node")).to_have_count(3)
    radii, words = tab.evaluate(
        """async () => {
        const [{ live }, { ringNodes }, { picture }, { entries }] = await Promise.all(['live', 'chord', 'picture', 'legend'].map((m) => import(`/ui/${m}.js`)));
        const members = [0, 1, 2, 3, 4, 5, 6].map((i) => ({
          ...live.state.members[0], node: `n${i}`, end: String(i).padEnd(32, '0'), data_bytes: i < 3 ? 7e6 : 1e5,
        }));
        const all = ringNodes(members, { holders: members.map(({ node }) => ({ node, partitions: 10 })), leaders: [] }), drawing = picture();
        drawing.place(all, 600);
        return [[...drawing.element.querySelectorAll('.node circle:first-child')].map((c) => c.r.baseVal.value),
          entries(all, { impaired: [], relayed_links: [] }, { transfers: [] }).flat().join(' ')];
      }"""
    )
    assert min(radii[:3]) > 5 * max(radii[3:]), radii
    assert "3 of 7 nodes hold 98 % of the data" in words, words
    tab.close()
    print("the picture: three nodes with 98 % of the data stand out")


def large_ring(context):
    """The page of a node that sees 1 000 members, by its own stream of events."""
    tab = watched(context, large, "ring")
    expect(tab.get_by_role("table", name="Nodes of the ring").locator("tbody tr")).to_have_count(1000)
    canvas = tab.locator("#picture")
    expect(canvas.locator(".node")).to_have_count(1000)
    # From the ring and its members as text to the laid-out picture, a dozen times.
    took = tab.evaluate(
        """async () => {
        const { live } = await import('/ui/live.js');
        const { ringNodes } = await import('/ui/chord.js');
        const { picture } = await import('/ui/picture.js');
        const told = [JSON.stringify(live.state), JSON.stringify(live.chord)];
        return Array.from({ length: 12 }, () => {
          const began = performance.now(), drawing = picture();
          document.body.append(drawing.element);
          drawing.place(ringNodes(JSON.parse(told[0]).members, JSON.parse(told[1])), 600);
          drawing.element.getBBox();
          drawing.element.remove();
          return performance.now() - began;
        });
      }"""
    )
    # Beyond 14 successors, a thousand nodes leave room for six or seven fingers.
    canvas.locator(".node:not(.self)").first.hover(force=True)
    expect(canvas.locator(".lines .successor")).to_have_count(14)
    assert 6 <= canvas.locator(".lines .finger").count() <= 7
    expect(tab.get_by_role("list", name="Chosen node")).to_contain_text("computed from the members' positions")
    box = canvas.bounding_box()
    middle, radius = (box["x"] + box["width"] / 2, box["y"] + box["height"] / 2), box["width"] * 0.47
    # Moving over the ring, and the events of some seconds: no frame may wait long.
    frames = tab.evaluate_handle(
        """() => { const all = []; let last = performance.now();
        const next = (now) => { all.push(now - last); last = now; requestAnimationFrame(next); };
        requestAnimationFrame(next); return all; }"""
    )
    for i in range(90):
        angle = i / 90 * 6.283
        tab.mouse.move(middle[0] + radius * math.cos(angle), middle[1] + radius * math.sin(angle))
        tab.wait_for_timeout(20)
    waits = sorted(frames.evaluate("all => all.slice(1)"))
    tab.screenshot(path=os.path.join(screens, "ring-1000.png"))
    first, usual = took[0], sorted(took)[len(took) // 2]
    slow, half = waits[int(len(waits) * 0.95)], waits[len(waits) // 2]
    print(f"a ring of 1 000 nodes: drawn in {usual:.0f} ms, the first time in {first:.0f} ms; "
          f"frames while the pointer moves: half within {half:.0f} ms, 95 of 100 within {slow:.0f} ms")
    assert max(first, usual) < DRAW_MILLISECONDS_MAX, f"1 000 nodes took {first:.0f} ms at first and {usual:.0f} ms then"
    assert half < FRAME_MILLISECONDS_MAX[0], f"half of the frames waited {half:.0f} ms"
    assert slow < FRAME_MILLISECONDS_MAX[1], f"5 of 100 frames waited {slow:.0f} ms"
    tab.close()


def one_dies(context):
    tab = watched(context, nodes[0][0])
    expect(tab.locator("#sentence")).to_have_text("3 nodes are up")
    began = time.monotonic()
    os.kill(nodes[2][1], signal.SIGKILL)
    expect(tab.locator(".health:not(.good)")).to_be_visible(timeout=8000)
    seen = time.monotonic() - began
    tab.screenshot(path=os.path.join(screens, "overview-node-dead.png"), full_page=True)
    go(tab, "ring")
    expect(tab.locator("#picture .node.down")).to_have_count(1)
    tab.screenshot(path=os.path.join(screens, "ring-node-dead.png"), full_page=True)
    go(tab, "overview")
    expect(tab.locator("#sentence")).to_have_text("2 of 3 nodes are up", timeout=20000)
    feed = tab.get_by_role("list", name="Events, newest first")
    expect(feed.get_by_text("was declared dead").first).to_be_visible(timeout=20000)
    began = time.monotonic()
    join = nodes[0][0].split(":")[0]
    quiet = subprocess.DEVNULL
    started.append(subprocess.Popen([program, "--listen", spare, "--join", join], stdout=quiet, stderr=quiet))
    expect(tab.locator("#sentence")).to_have_text("3 nodes are up", timeout=20000)
    expect(tab.locator(".health.good")).to_be_visible(timeout=20000)
    healed = time.monotonic() - began
    # The hour of the one that has gone is still there.
    go(tab, "metrics")
    choice = tab.locator("#of-node")
    expect(choice.locator("option", has_text=nodes[2][0].split(":")[0])).not_to_have_count(0)
    choice.select_option(index=[nodes[2][0].split(":")[0] in t for t in choice.locator("option").all_inner_texts()].index(True))
    expect(tab.locator(".chart svg").last).to_have_attribute("aria-label", re.compile("latest: nodes [01]"))
    print(f"a node dies: shown after {seen:.1f} s; another starts: healed after {healed:.1f} s, without reload")
    go(tab, "keys")
    look_up(tab, "big")
    expect(tab.locator("section.card pre.value").first).to_have_text("123456789012345678901234567890")
    tab.close()


def drain(context):
    other, tab = watched(context, nodes[0][0]), watched(context, nodes[1][0], "node")
    tab.get_by_role("button", name="Drain this node").click()
    tab.screenshot(path=os.path.join(screens, "drain.png"))
    tab.get_by_role("button", name="Cancel").click()
    tab.get_by_role("button", name="Drain this node").click()
    tab.get_by_role("button", name="Hand over and leave").click()
    expect(tab.get_by_text("has handed over everything")).to_be_visible(timeout=20000)
    expect(other.locator("#sentence")).to_have_text("2 nodes are up", timeout=20000)
    go(other, "ring")
    expect(other.locator("#picture .node.well")).to_have_count(2)
    expect(other.locator("#ring")).not_to_contain_text(re.compile(re.escape(nodes[1][0].split(":")[0]) + r"(?![0-9])"), use_inner_text=True)
    go(other, "keys")
    look_up(other, "big")
    expect(other.locator("section.card pre.value").first).to_have_text("123456789012345678901234567890")
    print("a node is drained from its page; nothing is lost")
