"""Collections in the key browser: a list that follows what changes, edits that keep a lease, and etcd's keys."""

import base64
import re

from common import edit, look_up, nodes, run, save, search, watched
from playwright.sync_api import expect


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
