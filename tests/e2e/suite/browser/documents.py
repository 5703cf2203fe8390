"""The key browser's filter, its live updates and a key's history."""

import json
import re

from common import HOSTILE, edit, look_up, nodes, problems, run, search, watched
from pages import inspect
from playwright.sync_api import BrowserContext, Locator, Page, expect

SPACES = ("", "people")
SET_HIDDEN = """(hidden) => {
  Object.defineProperty(document, 'hidden', { value: hidden, configurable: true });
  document.dispatchEvent(new Event('visibilitychange'));
}"""


def put(collection: str, key: str, value: object) -> None:
    run("put", key, "--json", json.dumps(value), *(["--collection", collection] if collection else []), node=1)


def listed(tab: Page) -> Locator:
    return tab.get_by_role("table", name="Keys found").get_by_role("link")


def filtered(context: BrowserContext) -> None:
    for collection in SPACES:
        for name, city, age in (("ann", "Oslo", 41), ("bob", "Oslo", 20), ("eve", "Rome", 35)):
            put(collection, f"user/{name}", {"city": city, "age": age})
        tab = watched(context, nodes[0][0], f"keys?collection={collection}")
        tab.fill("#where", 'city == "Oslo" and age >= 30')
        search(tab, "user/")
        expect(listed(tab)).to_have_text(["user/ann"])
        put(collection, "user/bob", {"city": "Oslo", "age": 30})
        expect(listed(tab)).to_have_text(["user/ann", "user/bob"])
        put(collection, "user/ann", {"city": "Rome", "age": 41})
        expect(listed(tab)).to_have_text(["user/bob"])
        tab.reload()
        expect(listed(tab)).to_have_text(["user/bob"])
        expect(tab.locator("#browse .preview")).to_contain_text('"city":"Oslo"')
        tab.fill("#where", "active == True")
        search(tab, "user/")
        expect(tab.locator("#browse").get_by_role("alert")).to_contain_text("write true")
        # The place is counted in characters, of which the emoji is one.
        tab.fill("#where", 'city == "\U0001f600<img src=x>" and ) age')
        search(tab, "user/")
        expect(tab.locator("#mistake mark")).to_have_text(")")
        expect(tab.locator("#browse").get_by_role("alert")).to_contain_text("malformed")
        expect(listed(tab)).to_have_count(0)
        assert tab.locator("main img").count() == 0, "an expression became an element"
        tab.close()
        problems[:] = [problem for problem in problems if "status of 400" not in problem]
    print("filter: matches come and go in both key spaces, and a mistake is marked")


def followed(context: BrowserContext) -> None:
    """The list and the open key follow changes, an editor is left alone, and a hidden page asks for nothing."""
    for collection in SPACES:
        put(collection, "live/1", "first")
        tab = watched(context, nodes[0][0], f"keys?collection={collection}&prefix=live/&key=live/1")
        expect(tab.locator("#pace")).to_have_text("live")
        put(collection, "live/1", "second")
        expect(tab.locator("#entry pre.value")).to_have_text("second")
        edit(tab, "mine")
        put(collection, "live/1", "third")
        put(collection, "live/2", "new")
        # Sooner than a page that cannot watch would read again.
        expect(listed(tab)).to_have_text(["live/1", "live/2"], timeout=8000)
        expect(tab.locator("#browse .preview")).to_have_text(["third", "new"])
        tab.wait_for_timeout(2000)
        expect(tab.locator("#editor textarea")).to_have_value("mine")
        expect(tab.locator("#editor textarea")).to_be_focused()
        tab.get_by_role("button", name="Cancel").click()
        expect(tab.locator("#entry pre.value")).to_have_text("third")

        tab.evaluate(SET_HIDDEN, True)
        tab.wait_for_timeout(500)
        asked: list[str] = []
        tab.on("request", lambda request, asked=asked: asked.append(request.url))
        put(collection, "live/3", "unseen")
        tab.wait_for_timeout(3000)
        assert not asked, f"a hidden page asked for {asked}"
        tab.evaluate(SET_HIDDEN, False)
        expect(listed(tab)).to_have_text(["live/1", "live/2", "live/3"])
        tab.close()
    print("live updates: in both key spaces, beside an editor, and not while the page is hidden")


def history(context: BrowserContext) -> None:
    large = 123456789012345678901234567890
    for number in range(11):
        put("past", "job", {"n": large + number, "value": HOSTILE})
    run("del", "job", "--collection", "past")
    tab = watched(context, nodes[0][0], "keys?collection=past&key=job")
    tab.locator("#history > summary").click()
    versions = tab.locator("#history .version")
    expect(versions).to_have_count(10)
    expect(versions.first).to_contain_text("deleted")
    versions.nth(1).locator("summary").click()
    expect(versions.nth(1).locator(".diff .mine")).to_contain_text(str(large + 9))
    expect(versions.nth(1).locator(".diff .theirs")).to_contain_text(str(large + 10))
    put("past", "job", "again")
    expect(versions.first).to_contain_text(re.compile("created again"))
    expect(versions.nth(2).locator(".diff")).to_be_visible()
    inspect(tab, "history")
    tab.get_by_role("button", name="Older").click()
    expect(versions).to_have_count(3)
    assert tab.evaluate("window.owned") is None, "a version ran a script"
    tab.select_option("#collection", "=")
    look_up(tab, "user/ann")
    expect(tab.locator("#entry pre.value")).to_be_visible()
    run("keep-history", "user/", "--for", "2h")
    put("", "user/ann", {"n": large})
    tab.locator("#history > summary").click()
    expect(versions).to_have_count(1)
    expect(versions.first).to_contain_text(str(large))
    tab.locator("#rules > summary").click()
    expect(tab.locator("#rules tbody tr")).to_contain_text(re.compile("user/.*Plain keys.*2 h.*whole"))
    tab.locator("#usage > summary").click()
    expect(tab.locator("#usage tbody tr", has_text="user/")).to_contain_text(re.compile(r"\d+ %"))
    inspect(tab, "plain history")
    run("keep-history", "user/", "--remove")
    tab.close()
    print("history: versions in pages, with their differences and exact numbers")
