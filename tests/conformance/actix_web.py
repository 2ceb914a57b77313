"""How responses differ with `proxy_workers = actix-web`. `docs/how-to/actix-web.md` states the same for users."""

from recordings import Json

# Requests that get another response, by scenario and case, each with the statuses that it gets instead.
OTHER_RESPONSES: dict[str, dict[str, list[int]]] = {
    # actix-web can't send a status below 100.
    "wire-up/upstream_odd_answers": {"status-099": [502]},
}


def comparable(scenario: str, want: Json, got: Json) -> tuple[Json, Json]:
    """Returns the expected and the actual result of a scenario, without what actix-web is known to change."""
    want, got = without_own_text(want), without_own_text(got)
    if isinstance(want, dict) and isinstance(got, dict):
        for case, statuses in OTHER_RESPONSES.get(scenario, {}).items():
            want[case] = [str(status) for status in statuses]
            got[case] = statuses_of(got.get(case))
    return want, got


def statuses_of(case: Json) -> Json:
    answers = case.get("answers") if isinstance(case, dict) else None
    return [answer["line"] for answer in answers if isinstance(answer, dict)] if isinstance(answers, list) else None


def without_own_text(value: Json, name: str = "") -> Json:
    """Removes what actix-web writes itself: the version, the reason phrase, and the headers Connection and Date.

    The scenarios still check whether a connection stays open.
    """
    if isinstance(value, dict):
        return {key: without_own_text(inner, key) for key, inner in value.items()}
    if name == "line" and isinstance(value, str) and value.startswith("HTTP/1."):
        return value.split()[1]
    if name == "headers" and isinstance(value, list):
        return [header for header in value if header_name(header) not in ("connection", "date")]
    if isinstance(value, list):
        return [without_own_text(inner) for inner in value]
    return value


def header_name(header: Json) -> str:
    """A header is recorded as a pair, or as a line."""
    return str(header[0] if isinstance(header, list) else header).split(":")[0].lower()
