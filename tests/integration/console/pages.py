"""Locators for the console's elements, by role and visible text."""

import subprocess
import sys

from playwright.sync_api import expect

from tests.integration.cli.command_line import environment


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def link(scope, name):
    return scope.get_by_role("link", name=name, exact=True)


def row(page, text):
    return page.locator("tbody tr").filter(has_text=text)


def cell(table_row, column):
    return table_row.locator(f'td[data-title*="{column}"]')


def stat(page, name):
    return page.locator(f".stats dt:text-is('{name}') + dd")


def notice(page, text):
    return page.locator(".notice").filter(has_text=text)


def run_shown(command, server):
    """Run a command in a shell, exactly as the page shows it, and return its output."""
    script = f'plait() {{ "$PYTHON" -m plait "$@"; }}; {command.inner_text()}'
    env = environment(PLAIT_SERVER=server, PYTHON=sys.executable)
    done = subprocess.run(
        ["bash", "-c", script], env=env, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def visit(page, section, name=None):
    """Open a list from the menu, and one of its entries."""
    link(page.get_by_role("navigation", name="Main"), section).click()
    page.get_by_role("heading", name=section, exact=True, level=1).wait_for()
    if name is not None:
        link(page, name).click()


def act(page, action, fields=None):
    """Open an action's dialog, fill in its fields by label, and confirm."""
    button(page.locator(".page-header"), action).click()
    dialog = page.get_by_role("dialog")
    for label, value in (fields or {}).items():
        dialog.get_by_role("textbox", name=label).or_(dialog.get_by_role("combobox", name=label)).fill(value)
    expect(dialog.get_by_text("Loading…")).to_have_count(0)
    button(dialog, action).click()


def fill(page, fields):
    """Fill in the open dialog, by the fields' names in the request."""
    dialog = page.get_by_role("dialog")
    dialog.wait_for()
    for name, value in fields.items():
        field = dialog.locator(f'[name="{name}"]')
        if not field.is_visible():
            dialog.locator("summary").click()
        if isinstance(value, bool):
            field.set_checked(value)
        elif field.evaluate("field => field.tagName") == "SELECT":
            field.select_option(value)
        else:
            field.fill(value)
    return dialog


def submit(page, action, fields=None, scope=None):
    button(scope or page, action).click()
    dialog = fill(page, fields or {})
    dialog.locator("button.primary").click()
    dialog.wait_for(state="detached")
