"""Collections: a tree that follows what changes, leases with their keys, and services that come and go."""

import subprocess

from common import nodes, program, watched
from playwright.sync_api import expect


def run(*args):
    subprocess.run([program, "--endpoint", nodes[1][0], *args], check=True, capture_output=True)


def collected(context):
    run("put", "mail/1", "to ann", "--collection", "jobs")
    run("put", "mail/2", "to bob", "--collection", "jobs", "--ttl", "60s")
    quiet = subprocess.DEVNULL
    command = [program, "--endpoint", nodes[1][0], "register", "web", "10.9.8.7:80", "--tag", "<b>v2</b>", "--meta", "zone=a"]
    service = subprocess.Popen(command, stdout=quiet, stderr=quiet)
    try:
        tab = watched(context, nodes[0][0], "collections")
        tab.get_by_role("button", name="jobs").click()
        tree = tab.get_by_role("group", name="Keys of jobs")
        tree.locator("summary").click()
        key = lambda name: tree.get_by_role("button", name=name, exact=True)
        expect(key("1")).to_be_visible()
        run("put", "mail/3", "to eve", "--collection", "jobs")
        expect(key("3")).to_be_visible()
        run("del", "mail/1", "--collection", "jobs")
        expect(key("1")).to_have_count(0)
        key("2").click()
        expect(tab.get_by_text("mail/2 = to bob")).to_be_visible()
        expect(tab.get_by_role("table", name="Leases")).to_contain_text("mail/2")
        services = tab.get_by_role("table", name="Services")
        expect(services).to_contain_text("10.9.8.7:80")
        expect(services).to_contain_text("<b>v2</b>")
        expect(services).to_contain_text("zone=a")
    finally:
        service.terminate()
        service.wait()
    expect(services).not_to_contain_text("10.9.8.7:80")
    tab.close()
    print("collections: keys come and go in the tree, a lease shows its keys, a service goes with its owner")
