"""Collections in the key browser: a list that follows what changes, edits that keep a lease, and etcd's keys."""

import base64
import re

from common import edit, go, look_up, nodes, run, save, search, watched
from playwright.sync_api import BrowserContext, expect


def collected(context):
    run("put", "mail/1", "to ann", "--collection", "jobs")
    tab = watched(context, nodes[0][0], "keys")
    tab.get_by_role("table", name="Collections").get_by_role("link", name="jobs").click()
    expect(tab).to_have_url(re.compile(r"#keys\?collection=jobs$"))
    keys = tab.get_by_role("table", name="Keys found").get_by_role("link")
    tab.get_by_label("Folders").uncheck()
    expect(keys).to_have_text(["mail/1"])
    run("put", "mail/2", "to bob", "--collection", "jobs", "--ttl", "10m")
    expect(keys).to_have_text(["mail/1", "mail/2"])
    run("del", "mail/1", "--collection", "jobs")
    expect(keys).to_have_text(["mail/2"])
    tab.get_by_label("Folders").check()
    expect(keys).to_have_text(["mail/"])
    keys.click()
    expect(keys).to_have_text(["mail/2"])
    keys.click()
    lease = tab.locator("#entry .facts a").inner_text()
    edit(tab, "to eve")
    save(tab)
    expect(tab.locator("#entry pre.value")).to_have_text("to eve")
    tab.locator("#entry").get_by_role("link", name=lease).click()
    expect(tab.locator("#lease")).to_contain_text("mail/2")
    tab.close()
    print("collections: keys come and go in the list, and Save keeps a lease")


def from_etcd(context):
    tab = watched(context, nodes[0][0], "keys")
    for key, value in [(b"/registry/secrets/a", b"k8s\x00\xff"), (b"/registry/\xff", b"odd key")]:
        body = {"key": base64.b64encode(key).decode(), "value": base64.b64encode(value).decode()}
        assert tab.request.post(f"http://{nodes[0][0]}/v3/kv/put", data=body).ok
    look_up(tab, "/registry/secrets/a")
    expect(tab.get_by_text("The key does not exist.")).to_be_visible()
    tab.get_by_role("link", name="Open it there").click()
    expect(tab.locator("#entry .value-head")).to_contain_text("binary data")
    expect(tab.get_by_label("Show the value as")).to_have_value("base64")
    search(tab, "/registry/")
    tab.get_by_role("link", name="/registry/\\xff").click()
    expect(tab.locator("#entry pre.value")).to_have_text("odd key")
    tab.close()
    print("etcd's keys: a hint leads to them; binary keys and values are labelled")


def observed(context: BrowserContext) -> None:
    """Another node shows a commit in a collection, its conflict and its hot key. Failures are red."""
    tab, api = watched(context, nodes[1][0], "transactions"), f"http://{nodes[0][0]}/kvnode/v1/transactions"
    for number in (1, 2):
        point = tab.request.post(f"{api}/point", data={"collection": "busy"}).json()["point"]
        commit = {"commit_id": base64.b64encode(bytes([number] * 16)).decode(), "point": point, "collection": "busy",
                  "reads": [{"key": "claim/7"}], "edit": {"then": [{"put": {"key": "claim/7", "value": "v"}}]}}
        assert tab.request.post(f"{api}/commit", data=commit).ok
    rows = tab.get_by_role("table", name="Transactions, newest first").locator("tbody tr").filter(has_text="in busy: writes claim/7")
    expect(rows.locator(".badge")).to_have_text(["conflict", "committed"], timeout=20000)
    expect(rows.first).to_contain_text("claim/7 in busy")
    expect(tab.get_by_role("table", name="Hot keys").get_by_role("row").filter(has_text="claim/7").get_by_role("link")).to_have_text("busy")
    go(tab, "metrics")
    expect(tab.locator(".legend span", has_text="failed").locator("i")).to_have_css("background-color", "rgb(179, 38, 30)")
    tab.close()
    print("transactions: a collection's commit, conflict and hot key are shown at another node")
