"""What the tests of the dashboard share: their arguments, and what a reader does on every page."""

import subprocess
import sys

from playwright.sync_api import expect

HOSTILE = "\"'><img src=x onerror=window.owned=1><script>window.owned=1</script>{{7*7}}\u202e"
# Times are printed; a test fails only where they are this many times what they should be: machines are noisy.
NOISE = 5

screens, program, spare, large, *given = sys.argv[1:]
nodes = [(n.split("=")[0], int(n.split("=")[1])) for n in given]
problems = []


def is_bad(message):
    # A conflict is an answer of its own, which Chromium reports as a resource that failed.
    return message.type == "error" and "status of 409" not in message.text


def watched(context, address, page="overview", connection="live"):
    tab = context.new_page()
    tab.on("pageerror", lambda e: problems.append(f"page error: {e}"))
    tab.on("console", lambda m: problems.append(f"console: {m.text} ({m.location['url']})") if is_bad(m) else None)
    # Requests must not leave the node.
    tab.on("request", lambda r: None if r.url.startswith(f"http://{address}/") else problems.append(f"request {r.url}"))
    tab.goto(f"http://{address}/#{page}")
    expect(tab.locator("#connection")).to_have_text(connection)
    return tab


def go(tab, page):
    tab.click(f"nav a[href='#{page}']")
    expect(tab.locator(f"nav a[href='#{page}']")).to_have_attribute("aria-current", "page")


def look_up(tab, key):
    tab.fill("#key", key)
    tab.get_by_role("button", name="Look up").click()


def add(tab, key, value, kind="string"):
    tab.evaluate("location.hash = location.hash.replace(/[?&]new=1/, '')")
    expect(tab.locator("#entry h2", has_text="New")).to_be_hidden()
    tab.get_by_role("button", name="New key").click()
    expect(tab.locator("#entry h2")).to_contain_text("New")
    form = tab.locator("#editor")
    form.locator("#add-key").fill(key)
    form.get_by_label("Type").select_option(kind)
    form.locator("textarea").fill(value)
    form.get_by_role("button", name="Add").click()


def edit(tab, value):
    tab.get_by_role("button", name="Edit", exact=True).click()
    tab.locator("#editor textarea").fill(value)


def save(tab):
    tab.get_by_role("button", name="Save if unchanged").click()


def search(tab, prefix):
    tab.fill("#key", prefix)
    tab.get_by_role("button", name="Search").click()


def run(*args, node=0):
    return subprocess.run([program, "--endpoint", nodes[node][0], *args], check=True, capture_output=True, text=True).stdout


def spawn(*args):
    return subprocess.Popen([program, "--endpoint", nodes[0][0], *args], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
