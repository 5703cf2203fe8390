"""The page of collections: a quota is set and reached, and a collection is backed up, deleted and restored."""

import os
import re
import subprocess
from pathlib import Path
from urllib.parse import quote

from common import nodes, program, run, screens, watched
from pages import SIZES, inspect
from playwright.sync_api import expect

# A shell would run parts of it, a browser would parse it, and a command would take it for a flag.
NAME = "-team <b>&'$(touch owned)'"


def put(key, value):
    run("put", key, value, f"--collection={NAME}")


def at_quota(browser):
    for scheme, (size, (width, height)) in zip(("light", "dark"), SIZES.items(), strict=True):
        context = browser.new_context(color_scheme=scheme, viewport={"width": width, "height": height})
        tab = watched(context, nodes[1][0], f"collections?collection={quote(NAME, safe='')}")
        expect(tab.locator("#space")).to_contain_text("At its quota.")
        inspect(tab, f"quota-{scheme}-{size}")
        tab.get_by_role("button", name="Delete…").click()
        inspect(tab, f"delete-{scheme}-{size}")
        context.close()


def administered(browser, context):
    put("kept", "precious")
    tab = watched(context, nodes[0][0], "collections")
    row = tab.get_by_role("table", name="Collections").get_by_role("row").filter(has_text=NAME)
    expect(row).to_contain_text(re.compile(r"127\.[\d.]+:14195"))
    row.get_by_role("link", name=NAME).click()
    card = tab.locator("#space")
    card.get_by_label("New quota").fill("64")
    card.get_by_label("Unit").select_option("KiB")
    card.get_by_role("button", name="Set quota").click()
    expect(row).to_contain_text("0 % of 64.0 KiB")
    put("large", "x" * 58_000)
    expect(row.locator(".badge")).to_have_text("near quota")
    put("larger", "x" * 10_000)
    expect(row.locator(".badge")).to_have_text("at quota")
    at_quota(browser)
    card.get_by_role("button", name="Remove quota").click()
    expect(row).to_contain_text("none")
    card.get_by_label("Most keys").fill("50")
    card.get_by_role("button", name="Limit keys").click()
    expect(row).to_contain_text("of 50 keys")
    card.get_by_role("button", name="Remove limit").click()
    expect(row).to_contain_text("none")

    with tab.expect_download() as download:
        card.get_by_role("button", name="Download its backup").click()
    file = Path(screens, download.value.suggested_filename)
    download.value.save_as(file)
    expect(tab.locator("#restore")).to_contain_text(file.name)
    command = tab.locator("#restore").inner_text()

    card.get_by_role("button", name="Delete…").click()
    dialog = tab.get_by_role("dialog")
    expect(dialog).to_contain_text(f"Delete the collection {NAME}?")
    expect(dialog).to_contain_text("3 keys")
    dialog.get_by_label("Type its name").fill("jobs")
    expect(dialog.get_by_role("button", name="Delete")).to_be_disabled()
    dialog.get_by_label("Type its name").fill(NAME)
    dialog.get_by_role("button", name="Delete").click()
    expect(row).to_have_count(0)
    expect(card).to_contain_text("It has no keys, leases or quota.")

    pasted = f'kvnode() {{ "$PROGRAM" "$@"; }}; {command}'
    subprocess.run(["bash", "-c", pasted], cwd=screens, env={**os.environ, "PROGRAM": program}, check=True)
    file.unlink()
    assert not Path(screens, "owned").exists()
    assert run("get", "kept", f"--collection={NAME}").strip() == "precious"
    expect(row).to_have_count(1)
    tab.close()
    print("collections: a quota is set and marked; a deleted collection comes back with the command on the page")
