"""Pages of other sites, and the login, in Chromium. Arguments: a node without users, one with users, and its administrator's and tenant's tokens."""

import http.server
import sys
import threading
import urllib.request

from playwright.sync_api import Browser, expect, sync_playwright

open_node, closed_node, token, tenant_token = sys.argv[1:]
WRITE = '{"method":"write","params":["foreign",{"type":"as_is","value":1}],"id":0}'
READ = '{"method":"read","params":["foreign"],"id":0}'
# What a page can send without asking first, to each door.
SEND = """async ([node, write]) => {
  const grpc = new Uint8Array([0, 0, 0, 0, 13, 10, 7, ...new TextEncoder().encode("foreign"), 18, 2, 24, 1]);
  const put = JSON.stringify({ key: "foreign", value: { type: "string", text: "v" } });
  const sent = [["/api/tx.yaws", write], ["/jsonrpc.yaws", write], ["/ui/api/put", put],
    ["/index.yaws", new URLSearchParams({ type: "addkey", key: "foreign", value: "v" })], ["/kvnode.v1.Kv/Put", grpc]];
  for (const [path, body] of sent) {
    await fetch(`http://${node}${path}`, { method: "POST", mode: "no-cors", credentials: "include", body });
  }
  return sent.length;
}"""


def is_there():
    request = urllib.request.Request(f"http://{open_node}/api/tx.yaws", READ.encode())
    return b"not_found" not in urllib.request.urlopen(request).read()


class Page(http.server.BaseHTTPRequestHandler):
    """A page of another site."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>Elsewhere</title>")

    def log_message(self, *_):
        pass


def foreign_pages(browser):
    elsewhere = http.server.HTTPServer(("127.0.0.1", 0), Page)
    threading.Thread(target=elsewhere.serve_forever, daemon=True).start()
    tab = browser.new_page()
    tab.goto(f"http://127.0.0.1:{elsewhere.server_port}/")
    assert tab.evaluate(SEND, [open_node, WRITE]) == 5
    assert not is_there(), "a page of another site has written"
    # Its name points to the node now, so that the browser takes the node's pages for its own.
    port = open_node.rsplit(":", 1)[1]
    tab.goto(f"http://other.example:{port}/")
    assert tab.evaluate(SEND, [f"other.example:{port}", WRITE]) == 5
    assert not is_there(), "a page whose name points to the node has written"
    # The node's own page may.
    tab.goto(f"http://{open_node}/")
    tab.evaluate("write => fetch('/api/tx.yaws', { method: 'POST', body: write })", WRITE)
    assert is_there(), "the node's own page has not written"
    elsewhere.shutdown()


def login(browser):
    tab = browser.new_page()
    tab.goto(f"http://{closed_node}/#keys")
    expect(tab.get_by_label("Token")).to_be_focused()
    expect(tab.get_by_role("alert")).to_have_count(0)
    expect(tab.get_by_role("button")).to_have_text(["Log in"])
    tab.get_by_label("Token").fill("wrong")
    tab.get_by_role("button", name="Log in").click()
    expect(tab.locator("#login")).to_contain_text("the token is unknown")
    tab.get_by_label("Token").fill(token)
    tab.get_by_role("button", name="Log in").click()
    expect(tab.locator("#connection")).to_have_text("live")
    expect(tab.locator("#user")).to_contain_text("root")
    tab.get_by_role("button", name="New key").click()
    form = tab.locator("#editor")
    form.locator("#add-key").fill("mine")
    form.locator("textarea").fill("v")
    form.get_by_role("button", name="Add").click()
    expect(tab.locator("#entry h2")).to_have_text("mine")
    # The JSON routes accept the login's cookie too.
    expect(tab.locator("#pace")).to_have_text("live")
    tab.fill("#where", "a == 1")
    tab.get_by_role("button", name="Search").click()
    expect(tab.locator("#browse").get_by_role("status")).to_have_text("No key matches.")
    expect(tab.get_by_role("button", name="Download a backup")).to_be_hidden()
    tab.get_by_role("link", name="Backups", exact=True).click()
    expect(tab.get_by_role("button", name="Download a backup")).to_be_visible()
    expect(tab.get_by_role("button", name="Back up now")).to_be_hidden()
    change = {"put_roles": [{"name": "shop", "permissions": {"write": ["orders/"]}}],
              "put_users": [{"name": "<b>ann", "roles": ["shop"], "tokens": [{"hash": "sha256:" + "a" * 64, "expires_seconds": 1}]}]}
    applied = tab.request.post(f"http://{closed_node}/kvnode/v1/users/apply", data=change, headers={"authorization": f"Bearer {token}"})
    assert applied.ok, applied.text()
    tab.get_by_role("link", name="Users").click()
    users = tab.get_by_role("table", name="Users").locator("tbody tr")
    expect(users).to_contain_text(["<b>ann", "--etcd-key-space red", "--administer"])
    expect(users.first).to_contain_text("token aaaaaaaaaaaa expired")
    expect(tab.get_by_role("table", name="Roles")).to_contain_text("--write orders/")
    tab.get_by_role("button", name="Log out").click()
    expect(tab.get_by_label("Token")).to_be_visible()


def tenant(browser: Browser) -> None:
    """A user without --monitor stays logged in, and is led to its collection."""
    tab = browser.new_page()
    tab.goto(f"http://{closed_node}/")
    tab.get_by_label("Token").fill(tenant_token)
    tab.get_by_role("button", name="Log in").click()
    expect(tab.get_by_role("heading", name="This page needs --monitor")).to_be_visible()
    expect(tab.get_by_label("Token")).to_be_hidden()
    tab.get_by_role("link", name="red", exact=True).click()
    expect(tab.locator("#browse")).to_contain_text("Keys in red")
    expect(tab.locator("#browse").get_by_role("status")).to_have_text("There are no keys.")
    for page, needed in (("Users", "--administer"), ("Hosts", "the permission to read all services"), ("Backups", "--administer")):
        tab.get_by_role("link", name=page).click()
        expect(tab.get_by_text(f"This page needs {needed}")).to_be_visible()
    expect(tab.get_by_role("button", name="Download a backup")).to_be_hidden()


with sync_playwright() as p:
    names = f"--host-resolver-rules=MAP other.example {open_node.rsplit(':', 1)[0]}"
    chromium = p.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox", names])
    expect.set_options(timeout=10000)
    foreign_pages(chromium)
    login(chromium)
    tenant(chromium)
    chromium.close()
