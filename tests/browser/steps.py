"""Steps that several browser tests share."""

from playwright.sync_api import expect


def press(page, button, says, row=None):
    scope = page if row is None else page.get_by_role("row").filter(has_text=row)
    scope.get_by_role("button", name=button, exact=True).click()
    expect(page.locator("#toast")).to_contain_text(says)
