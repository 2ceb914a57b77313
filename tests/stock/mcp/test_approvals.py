"""Calls that wait for a person, on a cluster whose nodes take turns."""

from concurrent.futures import ThreadPoolExecutor

from company import Company, User
from oauth import link_in, query


def approve(company: Company, link: str) -> None:
    approver = User(company, "finance")
    assert b"can now run once" in approver.follow(approver.press(approver.open(link), status="approved")).body


def test_fifty_repeats_of_an_approved_call_run_once(company: Company, alice: User) -> None:
    before, arguments = len(company.shop.calls()), {"amount": 500, "note": "<script>"}
    url = link_in(alice.text("shop_search", **arguments))
    assert link_in(alice.text("shop_search", **dict(reversed(arguments.items())))) == url
    assert url.encode() in company.webhook.received[-1].body and b"script" not in company.webhook.received[-1].body
    assert [user.open(url).status for user in (alice, User(company))] == [404, 404]

    approver = User(company, "finance")
    page = approver.open(url)
    assert alice.name.encode() in page.body and b"&lt;script&gt;" in page.body
    assert approver.press(page, status="approved", token="forged").status == 403
    assert b"can now run once" in approver.follow(approver.press(page, status="approved")).body

    assert "must approve" in alice.text("shop_search", **arguments | {"amount": 501})
    assert "must approve" in User(company).text("shop_search", **arguments)
    clients = [alice.client() for _ in range(50)]
    with ThreadPoolExecutor(50) as pool:
        assert sum(pool.map(lambda client: client.succeeds("shop_search", **arguments), clients)) == 1
    assert len(company.shop.calls()) == before + 1


def test_an_approver_cannot_approve_their_own_call_and_an_operator_can_deny_it(company: Company) -> None:
    caller = User(company, "finance")
    url = link_in(caller.text("shop_search"))
    assert caller.open(url).status == 404

    company.admin("PATCH", f"/mcp-approvals/{query(url)['id']}", {"status": "denied"})
    assert "has denied it" in caller.text("shop_search")


def test_a_waiting_call_is_an_error_result_without_structured_content(alice: User) -> None:
    """Some clients validate `structuredContent` even in errors (cyanheads/mcp-ts-core#241)."""
    result = alice.client().result("tools/call", name="shop_search", arguments={})
    assert result["isError"] and "structuredContent" not in result


def test_a_used_approval_can_be_given_again_but_not_from_its_old_page(company: Company, alice: User) -> None:
    """The second approval of the same call fails in microsoft/agent-framework#3426."""
    approver, link = User(company, "finance"), link_in(alice.text("shop_search"))
    old_page = approver.open(link)
    approve(company, link)
    assert alice.text("shop_search") == "done"

    link = link_in(alice.text("shop_search"))
    assert approver.press(old_page, status="approved").status == 409
    assert "must approve" in alice.text("shop_search")

    approve(company, link)
    assert alice.text("shop_search") == "done"


def test_an_approval_does_not_cover_a_large_number_that_rounds_to_the_same_value(company: Company, alice: User) -> None:
    approve(company, link_in(alice.text("shop_search", account=2**70)))
    assert "must approve" in alice.text("shop_search", account=2**70 + 1)
    assert alice.text("shop_search", account=2**70) == "done"
