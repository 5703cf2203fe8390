"""Keys in the dashboard: added, read, changed in two tabs, browsed, several at once, with names that would be scripts."""

import json
import os
import re

from common import HOSTILE, add, edit, go, look_up, nodes, run, save, screens, search, watched
from playwright.sync_api import expect


def keys_on_two_nodes(context):
    a, b = watched(context, nodes[0][0], "keys"), watched(context, nodes[1][0], "keys")
    add(a, "greeting", "hello")
    expect(a.get_by_text("Added")).to_be_visible()
    look_up(b, "greeting")
    expect(b.locator("section.card pre.value").first).to_have_text("hello")
    rows = b.get_by_role("table", name="Replicas").locator("tbody tr")
    expect(rows).to_have_count(3)
    expect(rows.filter(has_text="the value").first).to_be_visible()
    # Adding it again shows what is there and writes nothing.
    add(b, "greeting", "mine")
    expect(b.get_by_text("Conflict: nothing was written.")).to_be_visible()
    # A number beyond what a browser can count.
    add(a, "big", "123456789012345678901234567890", "integer")
    look_up(b, "big")
    expect(b.locator("section.card pre.value").first).to_have_text("123456789012345678901234567890")
    print("keys: added on one node's page, read on another's")
    return a, b


def conflict(a, b):
    for tab in (a, b):
        look_up(tab, "greeting")
        expect(tab.locator("#entry pre.value")).to_have_text("hello")
    edit(a, "from a")
    edit(b, "from b")
    save(a)
    expect(a.get_by_text("Saved.")).to_be_visible()
    save(b)
    box = b.locator("section.card .conflict")
    # What was wanted against what is there, with what differs marked.
    expect(box.locator(".diff .mine")).to_have_text("yoursfrom b")
    expect(box.locator(".diff .theirs")).to_have_text("savedfrom a")
    expect(box.locator(".diff mark")).to_have_text(["b", "a"])
    b.evaluate("scrollTo(0, 0)")
    b.screenshot(path=os.path.join(screens, "conflict.png"), full_page=True)
    look_up(a, "greeting")
    expect(a.locator("section.card pre.value").first).to_have_text("from a")
    box.get_by_role("button", name="Load the stored value").click()
    expect(b.locator("#entry pre.value")).to_have_text("from a")
    b.get_by_role("button", name="Delete…").click()
    b.get_by_role("button", name="Delete if unchanged").click()
    expect(b.get_by_text("Deleted.")).to_be_visible()
    expect(b.get_by_text("The key does not exist.")).to_be_visible()
    print("conflict: shown in the second tab, nothing written over")


def expiring(tab):
    """Save keeps a TTL, unless the user removes it."""
    run("put", "session/7", "ann", "--ttl", "1h")
    look_up(tab, "session/7")
    expect(tab.locator("#entry")).to_contain_text(re.compile("expires in (1 h|59 min)"))
    edit(tab, "bob")
    save(tab)
    expect(tab.locator("#entry pre.value")).to_have_text("bob")
    assert 3000_000 < json.loads(run("export", "--prefix", "session/"))["ttl_ms"] <= 3600_000
    edit(tab, "eve")
    tab.get_by_label("Expiry").select_option("never")
    save(tab)
    expect(tab.locator("#entry .facts")).to_contain_text("never expires")
    print("TTL: shown, kept by Save, and removed on request")


def shown_in_many_ways(tab):
    """One value as text, as bytes and as an Erlang term; numbers that a browser would round stay whole."""
    value, how = tab.locator("section.card pre.value").first, tab.get_by_label("Show the value as").first
    add(tab, "list", '{"a":[1,{"b":null}],"n":12345678901234567890}', "json")
    expect(value).to_have_text('{\n  "a": [\n    1,\n    {\n      "b": null\n    }\n  ],\n  "n": 12345678901234567890\n}')
    how.select_option("Erlang term")
    expect(value).to_have_text('{struct,[{"a",[1,{struct,[{"b",null}]}]},{"n",12345678901234567890}]}')
    add(tab, "packed", "AAH/aGVsbG8=", "bytes")
    how.select_option("bytes in hex")
    expect(value).to_contain_text("00 01 ff 68 65 6c 6c 6f")
    how.select_option("Erlang term")
    expect(value).to_have_text("<<0,1,255,104,101,108,108,111>>")
    # Members in another order are no difference.
    add(tab, "list", '{"n":12345678901234567890,"a":[1,{"b":true}]}', "json")
    differences = tab.locator("#editor").locator(".diff .mine, .diff .theirs")
    expect(differences).to_have_text(['yours      "b": true', 'saved      "b": null'])
    print("values: indented, in hex, as Erlang terms")


def browsed(a, b):
    """Keys by how they begin, from another node than the one they were written at."""
    many = 130
    for i in range(many):
        answer = a.request.post(f"http://{nodes[0][0]}/ui/api/put", data={"key": f"fruit {i:03}", "value": {"type": "integer", "text": str(i)}})
        assert answer.ok, answer.text()
    form = b.locator("#browse")
    rows = form.get_by_role("table", name="Keys found").locator("tbody tr")
    search(b, "fruit ")
    for first in range(0, many, 50):
        if first:
            form.get_by_role("link", name="Next").click()
        expect(rows.get_by_role("link")).to_have_text([f"fruit {i:03}" for i in range(first, min(first + 50, many))])
    expect(form.get_by_role("link", name="Next")).to_be_hidden()
    form.get_by_role("link", name="Previous").click()
    rows.get_by_role("link", name="fruit 057").click()
    # The URL has the prefix, the page and the key.
    b.reload()
    expect(b.locator("#entry pre.value")).to_have_text("57")
    expect(rows.first).to_contain_text("fruit 050")
    search(b, "vegetable ")
    expect(form.get_by_role("status")).to_have_text("No key starts with this prefix.")
    # Names that mean something to a browser are names here, too.
    search(b, HOSTILE[:5])
    expect(rows).to_have_count(1)
    expect(rows).to_contain_text("window.owned")
    assert b.evaluate("window.owned") is None, "a hostile key ran a script"
    print(f"browsing: {many} keys by how they begin, a page at a time")


def hostile(a, b):
    add(a, HOSTILE, HOSTILE)
    expect(a.get_by_text("Added")).to_be_visible()
    # What turns the writing around is written out, so that no key looks like another.
    expect(a.locator("#entry h2 code")).to_contain_text("{{7*7}}\\u{202e}")
    look_up(b, HOSTILE)
    expect(b.locator("section.card pre.value").first).to_contain_text("onerror")
    go(b, "ring")
    b.fill("#find", HOSTILE)
    expect(b.get_by_text(re.compile("^Leader ")).first).to_be_visible()
    for tab in (a, b):
        assert tab.evaluate("window.owned") is None, "a hostile value ran a script"
        assert tab.locator("main img").count() == 0, "a hostile value became an element"
    go(b, "keys")
    print("hostile keys and values: no script ran")


def part(form, number, key, verb, value=None, kind=None):
    row = form.locator(".part").nth(number)
    row.get_by_label("Key", exact=True).fill(key)
    row.get_by_label("Operation").select_option(verb)
    if kind:
        row.get_by_label("Type").select_option(kind)
    if value is not None:
        row.get_by_role("textbox", name="Value").fill(value)


def several_at_once(a, b):
    """A transfer between two keys, a conflict of two tabs, and the page that tells of both."""
    go(a, "transactions")
    form = a.locator("#transact")
    part(form, 0, "from", "put", "100", "integer")
    part(form, 1, "to", "put", "0", "integer")
    form.get_by_role("button", name="Commit").click()
    expect(form.get_by_text("Committed: 2 operations")).to_be_visible()
    part(form, 0, "from", "add", "-30")
    part(form, 1, "to", "add", "30")
    form.get_by_role("button", name="Commit").click()
    expect(form.get_by_text("Committed: 2 operations")).to_be_visible()
    look_up(b, "to")
    expect(b.locator("section.card pre.value").first).to_have_text("30")
    # What was read is changed by another tab before it is committed.
    part(form, 0, "from", "get")
    part(form, 1, "to", "get")
    form.get_by_role("button", name="Read", exact=True).click()
    expect(form.locator(".seen pre.value")).to_have_text(["70", "30"])
    form.locator(".part").nth(1).get_by_label("Operation").select_option("put")
    form.locator(".part").nth(1).get_by_role("textbox", name="Value").fill("1000")
    edit(b, "31")
    save(b)
    expect(b.get_by_text("Saved.")).to_be_visible()
    form.get_by_role("button", name="Commit").click()
    box = form.locator(".conflict")
    expect(box).to_contain_text("nothing was written")
    expect(box.locator("code")).to_have_text("to")
    look_up(b, "to")
    expect(b.locator("section.card pre.value").first).to_have_text("31")
    box.get_by_role("button", name="Read again").click()
    expect(form.locator(".seen pre.value")).to_have_text(["70", "31"])
    # A sum with what is no number fails as a whole.
    add(b, "words", "hello")
    expect(b.get_by_text("Added")).to_be_visible()
    part(form, 0, "from", "put", "0", "integer")
    part(form, 1, "words", "add", "5")
    form.get_by_role("button", name="Commit").click()
    expect(form.get_by_text("Not committed")).to_be_visible()
    look_up(b, "from")
    expect(b.locator("section.card pre.value").first).to_have_text("70")
    table = a.get_by_role("table", name="Transactions, newest first").locator("tbody tr")
    expect(table.filter(has_text="committed").filter(has_text="writes from, to").first).to_contain_text("decide")
    expect(table.filter(has_text="conflict").first).to_contain_text("its keys were changed or locked by others: to")
    expect(table.filter(has_text="the operation on words failed").first).to_be_visible()
    hot = a.get_by_role("table", name="Hot keys").locator("tbody tr")
    expect(hot.filter(has_text="from").first).to_be_visible()
    a.get_by_label("Show").select_option("troubled")
    expect(table.get_by_text("committed", exact=True)).to_have_count(0)
    # Another node tells of it some seconds later.
    go(b, "transactions")
    rows = b.get_by_role("table", name="Transactions, newest first").locator("tbody tr")
    expect(rows.filter(has_text="its keys were changed or locked by others").first).to_be_visible(timeout=20000)
    for tab in (a, b):
        go(tab, "keys")
    print("transactions: committed, a conflict and a failure, nothing in part; shown on two nodes' pages")
