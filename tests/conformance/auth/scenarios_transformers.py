"""Transformers of requests and responses."""
import http.client

from auth_support import ready, told
from conformance import scenario, sent_body


def up(answer, *names):
    """The request as it arrived: line, body and the headers named."""
    body = answer.json or {}
    return {"status": answer.status, "method": body.get("method"), "uri": body.get("uri"), "body": sent_body(body.get("body") or ""), "headers": sorted([n, v] for n, v in body.get("headers", []) if n in names)}


@scenario("request-transformer")
def template_edges(g):
    g.service()
    g.admin("POST", "/services/svc/routes", {"name": "rt", "paths": ["~/t/(?<a>[^/]+)/(?<b>[^/]*)"], "strip_path": False})
    plugin = g.plugin("request-transformer", "/routes/rt", add={"headers": [
        "x-whole:$(uri_captures[0])", "x-none:[$(query_params.none)]", "x-missing:$(headers.none)", "x-expr:$(string.upper(uri_captures.a))", "x-or:$(query_params.q or 'default')", "x-two:$(uri_captures.a)-$(uri_captures.b)",
        "x-dollar:$5 and $x", "x-plain:a:b:c", "x-math:$(1 + 2)", "x-len:$(#uri_captures.a)"]})
    g.keep("made", plugin.status)
    names = ("x-whole", "x-none", "x-missing", "x-expr", "x-or", "x-two", "x-dollar", "x-plain", "x-math", "x-len")
    g.keep("headers", up(g.proxy("GET", "/t/one/two?z=1"), *names))
    g.keep("with query", up(g.proxy("GET", "/t/one/?q=Q"), *names))
    g.admin("PATCH", f"/plugins/{plugin.json['id']}", {"config": {"add": {"headers": ["x-bad:$(no.such.thing)"]}}})
    g.keep("template fails", told(g.proxy("GET", "/t/one/two")))
    g.admin("PATCH", f"/plugins/{plugin.json['id']}", {"config": {"add": {"headers": ["x-shared:$(shared.x)"]}}})
    g.plugin("pre-function", "", access=["kong.ctx.shared.x = 'from shared'"])
    g.keep("shared context", up(g.proxy("GET", "/t/one/two"), "x-shared"))
    g.plugin("request-transformer", "/services/svc", replace={"uri": "/x/$(nope"}, keep="unclosed template")


@scenario("request-transformer")
def uri_and_query(g):
    ready(g, paths=["/in"], strip_path=True)
    plugin = g.plugin("request-transformer", "/services/svc", replace={"uri": "/out"}, rename={"querystring": ["a:b", "none:x"]}, remove={"querystring": ["c"]}, add={"querystring": ["d:1", "d:2", "e:$(headers['x-e'])"]}, append={"querystring": ["f:1", "f:2"]}).json
    g.keep("all", up(g.proxy("GET", "/in/rest?a=1&a=2&c&d=0&f=0", {"X-E": "e e"})))
    g.keep("no query", up(g.proxy("GET", "/in")))
    g.admin("PATCH", f"/plugins/{plugin['id']}", {"config": {"replace": {"uri": "/with?query=1"}}})
    g.keep("uri with a query", up(g.proxy("GET", "/in?z=1")))
    g.admin("PATCH", f"/plugins/{plugin['id']}", {"config": {"replace": {"uri": "/sp ace/%41"}}})
    g.keep("uri to escape", up(g.proxy("GET", "/in")))


@scenario("request-transformer")
def bodies(g):
    ready(g)
    plugin = g.plugin("request-transformer", "/services/svc", add={"body": ["n:1", "t:true", "s:x y"]}, remove={"body": ["gone"]}, rename={"body": ["old:new"]}, replace={"body": ["rep:9"]}, append={"body": ["list:z"]}).json
    form, js = {"Content-Type": "application/x-www-form-urlencoded"}, {"Content-Type": "application/json"}
    for name, (headers, body) in {"json": (js, '{"gone":1,"old":"o","rep":1,"list":"a","keep":{"a":[1]}}'), "empty json": (js, "{}"), "json list": (js, "[1]"), "bad json": (js, "{"), "no json body": (js, None), "form": (form, "gone=1&old=o&rep=1&list=a"), "empty form": (form, ""),
                                  "plain": ({"Content-Type": "text/plain"}, "x"), "json in capitals": ({"Content-Type": "APPLICATION/JSON"}, "{}"), "multipart": ({"Content-Type": "multipart/form-data; boundary=B"}, '--B\r\nContent-Disposition: form-data; name="old"\r\n\r\no\r\n--B--\r\n')}.items():
        g.keep(name, up(g.proxy("POST", "/p", headers, body=body), "content-type", "content-length"))
    g.admin("PATCH", f"/plugins/{plugin['id']}", {"config": {"http_method": "GET"}})
    g.keep("method becomes get", up(g.proxy("POST", "/p?q=1", form, body="a=1&b=2"), "content-type", "content-length"))
    g.admin("PATCH", f"/plugins/{plugin['id']}", {"config": {"http_method": "GETS"}}, keep="strange method")
    g.admin("PATCH", f"/plugins/{plugin['id']}", {"config": {"http_method": "get"}}, keep="lower case method")


@scenario("request-transformer")
def headers(g):
    ready(g)
    g.plugin("request-transformer", "/services/svc", remove={"headers": ["X-Gone", "authorization"]}, rename={"headers": ["X-A:X-B", "X-C:X-D"]}, replace={"headers": ["X-Rep:new", "X-Not-There:new", "User-Agent:me"]}, add={"headers": ["X-New:1", "X-New:2", "X-There:no"]}, append={"headers": ["X-App:2", "X-App2:1"]})
    g.keep("headers", up(g.proxy("GET", "/", [("X-Gone", "1"), ("x-gone", "2"), ("Authorization", "a"), ("X-A", "1"), ("X-A", "2"), ("X-B", "own"), ("X-Rep", "1"), ("X-Rep", "2"), ("X-There", "yes"), ("X-App", "1")]),
                         "x-gone", "authorization", "x-a", "x-b", "x-c", "x-d", "x-rep", "x-not-there", "user-agent", "x-new", "x-there", "x-app", "x-app2"))
    g.plugin("request-transformer", "/routes/rt", add={"headers": ["bad header:1"]}, keep="bad header name")
    g.plugin("request-transformer", "/routes/rt", rename={"headers": ["a:b c"]}, keep="bad new name")


@scenario("response-transformer")
def json_operations(g):
    ready(g)
    plugin = g.plugin("response-transformer", "/services/svc", remove={"json": ["gone", "none"]}, rename={"json": ["old:new"]}, replace={"json": ["rep:9", "absent:1"], "json_types": ["number", "string"]},
                      add={"json": ["n:1", "b:true", "s:x", "there:no"], "json_types": ["number", "boolean", "string", "string"]}, append={"json": ["list:z", "one:2", "fresh:1"], "json_types": ["string", "number", "number"]}).json
    js = "&__header=Content-Type:application/json"
    call = lambda body, more=js: g.proxy("GET", "/?__body=" + body.replace("{", "%7B").replace("}", "%7D").replace('"', "%22").replace("[", "%5B").replace("]", "%5D") + more)
    g.keep("object", call('{"gone":1,"old":"o","rep":1,"there":"yes","list":["a"],"one":1,"deep":{"gone":1}}').json)
    g.keep("empty object", call("{}").json)
    g.keep("list", call("[1]").text)
    for name, body in [("not json", "x"), ("broken", "{")]:
        try:
            answer = call(body)
            g.keep(name, "not sent" if answer.status == 502 else answer.text)
        except http.client.IncompleteRead:
            g.keep(name, "not sent")
    g.keep("plain type", call('{"gone":1}', "").text)
    g.keep("charset", call('{"gone":1}', "&__header=Content-Type:application/json;%20charset%3Dutf-8").json)
    g.keep("other json type", call('{"gone":1}', "&__header=Content-Type:application/vnd.x%2Bjson").json)
    answer = call('{"gone":1}')
    g.keep("length told", [answer.header("content-length") is None, answer.header("transfer-encoding")])
    g.keep("error status too", call('{"gone":1}', js + "&__status=500").json)
    g.keep("types too short", g.admin("PATCH", f"/plugins/{plugin['id']}", {"config": {"add": {"json": ["a:1", "b:2"], "json_types": ["number"]}}}).status)
    g.plugin("response-transformer", "/routes/rt", add={"json": ["a:1"], "json_types": ["integer"]}, keep="unknown type")


@scenario("response-transformer")
def header_operations(g):
    ready(g)
    g.plugin("response-transformer", "/services/svc", remove={"headers": ["X-Test-Gone", "X-Test-Some:b"]}, rename={"headers": ["X-Test-Old:X-Test-New"]}, replace={"headers": ["X-Test-Rep:r:x", "X-Test-Absent:1"]}, add={"headers": ["X-Test-Add:1", "X-Test-There:no"]}, append={"headers": ["X-Test-App:2", "X-Test-App2:1"]})
    args = "&".join("__header=" + h for h in ("X-Test-Gone:1", "X-Test-Some:a", "X-Test-Some:b", "X-Test-Old:o", "X-Test-Rep:1", "X-Test-There:yes", "X-Test-App:1"))
    answer = g.proxy("GET", "/?__body=x&" + args)
    g.keep("headers", sorted([n.lower(), v] for n, v in answer.headers if n.lower().startswith("x-test-")))
    answer = g.proxy("GET", "/?__body=x&__status=404&" + args)
    g.keep("of an error", sorted([n.lower(), v] for n, v in answer.headers if n.lower().startswith("x-test-")))
    g.plugin("request-termination", "/routes/rt", status_code=403)
    answer = g.proxy("GET", "/")
    g.keep("of the gateway's own", sorted([n.lower(), v] for n, v in answer.headers if n.lower().startswith("x-test-")))
