"""Locators for the console's elements, by role and visible text."""


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def link(scope, name):
    return scope.get_by_role("link", name=name, exact=True)


def row(page, text):
    return page.locator("tbody tr").filter(has_text=text)


def stat(page, name):
    return page.locator(f".stats dt:text-is('{name}') + dd")


def notice(page, text):
    return page.locator(".notice").filter(has_text=text)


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
        dialog.get_by_role("textbox", name=label).fill(value)
    button(dialog, action).click()
