//! A user, with their MCP client and their browser.

use std::collections::BTreeMap;
use std::sync::Mutex;

use serde_json::{Value, json};

use super::ORIGIN;
use crate::{Client, Response};

pub(super) const MODERN: &str = "2026-07-28";
const CONNECTIONS: &str = "/mcp/oauth/connections";

pub struct McpUser {
    pub name: &'static str,
    /// The capabilities that their client declares.
    pub capabilities: Value,
    cookies: Mutex<BTreeMap<String, Cookie>>,
}

struct Cookie {
    value: String,
    path: String,
}

impl McpUser {
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            capabilities: json!({}),
            cookies: Mutex::default(),
        }
    }

    /// Calls a tool, and returns the text of its result.
    #[track_caller]
    pub fn call(&self, proxy: &Client, tool: &str, arguments: &Value) -> String {
        let params = json!({"name": tool, "arguments": arguments});
        text_of(&self.ask(proxy, "tools/call", params))
    }

    /// Sends a modern request, and returns the JSON-RPC response.
    #[track_caller]
    pub fn ask(&self, proxy: &Client, method: &str, params: Value) -> Value {
        let request = self.request(proxy, method, params);
        let mut connection = proxy.connect();
        connection.send(request);
        connection.response().json()
    }

    /// The bytes of a modern request.
    pub fn request(&self, proxy: &Client, method: &str, mut params: Value) -> Vec<u8> {
        params["_meta"] = json!({"io.modelcontextprotocol/protocolVersion": MODERN,
            "io.modelcontextprotocol/clientCapabilities": self.capabilities});
        let mut headers = vec![("MCP-Protocol-Version", MODERN), ("Mcp-Method", method)];
        headers.extend(params["name"].as_str().map(|name| ("Mcp-Name", name)));
        self.post(proxy, &headers, method, &params)
    }

    /// The bytes of a request in any era.
    pub fn post(
        &self,
        proxy: &Client,
        headers: &[(&str, &str)],
        method: &str,
        params: &Value,
    ) -> Vec<u8> {
        let token = format!("Bearer {}.client", self.name);
        let usual = [
            ("Authorization", token.as_str()),
            ("Accept", "application/json, text/event-stream"),
            ("Content-Type", "application/json"),
        ];
        let message = json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        let (headers, body) = ([&usual[..], headers].concat(), message.to_string());
        proxy.request("POST", "/mcp", &headers, body.as_bytes())
    }

    /// Opens a page of the gateway, and logs in wherever a provider asks for that.
    #[track_caller]
    pub fn open(&self, proxy: &Client, url: &str) -> Response {
        self.follow(proxy, self.browse(proxy, url, None))
    }

    /// Follows redirects. A provider immediately sends the user back, with their name as the code.
    #[track_caller]
    pub fn follow(&self, proxy: &Client, mut response: Response) -> Response {
        while let Some(location) = response.header("location") {
            let url = match location.split_once("/authorize?") {
                Some((_, query)) => {
                    let [callback, state] = ["redirect_uri", "state"]
                        .map(|name| parameter(query, name).expect("a parameter"));
                    format!("{callback}?state={state}&code={}", self.name)
                }
                None => location.to_owned(),
            };
            response = self.browse(proxy, &url, None);
        }
        response
    }

    /// Sends the first form of a page with these fields, which replace hidden ones.
    #[track_caller]
    pub fn submit(&self, proxy: &Client, page: &Response, fields: &[(&str, &str)]) -> Response {
        let html = page.text();
        let form = html.split_once("<form").expect(&html).1;
        let form = form.split("</form>").next().unwrap_or_default();

        let mut all = BTreeMap::new();
        for input in form.split("<input").skip(1) {
            all.insert(attribute(input, "name"), attribute(input, "value"));
        }
        all.extend(fields.iter().copied());
        let pairs: Vec<_> = all
            .iter()
            .map(|(name, it)| format!("{name}={it}"))
            .collect();
        self.browse(proxy, attribute(form, "action"), Some(&pairs.join("&")))
    }

    /// Presses `connect` or `disconnect` for a server, and doesn't follow the response.
    #[track_caller]
    pub fn press(&self, proxy: &Client, action: &str, server: &str) -> Response {
        let page = self.open(proxy, CONNECTIONS);
        self.submit(proxy, &page, &[("action", action), ("server", server)])
    }

    #[track_caller]
    pub fn connect(&self, proxy: &Client, server: &str) {
        let page = self.follow(proxy, self.press(proxy, "connect", server));
        assert!(page.text().contains("Disconnect"), "{}", page.text());
    }

    /// Drops the cookies that only the gateway's own pages get, and returns their number.
    pub fn keep_cookies_of_whole_host(&self) -> usize {
        let mut cookies = self.cookies.lock().expect("no thread has panicked");
        let before = cookies.len();
        cookies.retain(|_, cookie| cookie.path == "/");
        before - cookies.len()
    }

    #[track_caller]
    fn browse(&self, proxy: &Client, url: &str, form: Option<&str>) -> Response {
        let mut cookies = self.cookies.lock().expect("no thread has panicked");
        let sent: Vec<_> = cookies
            .iter()
            .map(|(name, it)| format!("{name}={}", it.value))
            .collect();
        let sent = sent.join("; ");
        let headers = [
            ("Cookie", sent.as_str()),
            ("Content-Type", "application/x-www-form-urlencoded"),
        ];

        let (method, path) = (form.map_or("GET", |_| "POST"), url.replace(ORIGIN, ""));
        let response = proxy.send(method, &path, &headers, form.unwrap_or_default());
        for cookie in response.header_values("set-cookie") {
            let pair = cookie.split(';').next().and_then(|it| it.split_once('='));
            let (name, value) = pair.expect("a name and a value");
            let path = cookie.split("; ").find_map(|it| it.strip_prefix("Path="));
            let (value, path) = (value.to_owned(), path.expect("a path").to_owned());
            cookies.insert(name.to_owned(), Cookie { value, path });
        }
        response
    }
}

/// The text in the response to a call, or else the whole response.
pub fn text_of(response: &Value) -> String {
    let text = response["result"]["content"][0]["text"].as_str();
    text.map_or_else(|| response.to_string(), str::to_owned)
}

/// The link to a page of the gateway in a text.
#[track_caller]
pub fn link_in(text: &str) -> String {
    let link = text.split(' ').find(|word| word.starts_with(ORIGIN));
    link.expect(text).trim_end_matches('.').to_owned()
}

/// A decoded parameter of a query or form. Its escapes must be those of ASCII.
pub(super) fn parameter(text: &str, name: &str) -> Option<String> {
    let mut pairs = text.split('&').filter_map(|pair| pair.split_once('='));
    let mut parts = pairs.find(|(own, _)| *own == name)?.1.split('%');
    let mut value = parts.next()?.to_owned();
    for part in parts {
        value.push(u8::from_str_radix(&part[..2], 16).ok()?.into());
        value.push_str(&part[2..]);
    }
    Some(value)
}

fn attribute<'h>(html: &'h str, name: &str) -> &'h str {
    let rest = html.split_once(&format!(" {name}=\"")).expect(html).1;
    rest.split('"').next().unwrap_or_default()
}
