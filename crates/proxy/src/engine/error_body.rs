//! Bodies of the gateway's own responses: a message and the request ID, in a format that the client
//! accepts.

use bytes::Bytes;
use troop_http::grpc::GrpcStatus;
use troop_http::{Headers, Request, Response};
use troop_plugin::Reply;
use troop_plugin::exchange::RequestId;
use troop_plugin::reply::{ReplyBody, default_message};

/// Maximum size of a body in which a message is looked for, in bytes.
const MAX_JSON: usize = 1200;

/// Formats of error bodies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorFormat {
    Json,
    Plain,
    Html,
    Xml,
    Grpc,
}

/// Determines the format if there is no Accept header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FallbackFormat {
    /// JSON, for errors of the gateway's logic and of plugins.
    Json,
    /// The request's Content-Type or else `error_default_type`, for transport errors.
    ContentTypeOr(ErrorFormat),
}

/// Templates that replace the built-in bodies (`error_template_*`). Each contains two `%s`, for the
/// message and the request ID.
#[derive(Clone, Debug, Default)]
pub struct ErrorBodyTemplates {
    pub html: Option<String>,
    pub json: Option<String>,
    pub xml: Option<String>,
    pub plain: Option<String>,
}

impl ErrorFormat {
    /// The format of an error body for a request.
    pub fn of(request: Option<&Request>, fallback: FallbackFormat) -> Self {
        let headers = request.map(|request| &request.headers);
        let content_type = headers.and_then(|headers| headers.get_str("Content-Type"));
        let accept = headers.and_then(|headers| headers.get_str("Accept"));
        if content_type.is_some_and(|t| t.starts_with("application/grpc")) {
            return Self::Grpc;
        }
        match (accept, fallback) {
            (Some(accept), _) => Self::accepted(accept).unwrap_or(Self::Json),
            (None, FallbackFormat::Json) => Self::Json,
            (None, FallbackFormat::ContentTypeOr(default)) => {
                content_type.and_then(Self::accepted).unwrap_or(default)
            }
        }
    }

    /// The best format in an Accept header.
    fn accepted(accept: &str) -> Option<Self> {
        let mut best: Option<(f32, Self)> = None;
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let Some(form) = parts.next().and_then(Self::of_type) else {
                continue;
            };
            let q = parts
                .find_map(|p| p.strip_prefix("q=")?.parse().ok())
                .unwrap_or(1.0);
            if best.is_none_or(|(b, _)| q > b) {
                best = Some((q, form));
            }
        }
        best.map(|(_, form)| form)
    }

    /// The format for a media type or media range.
    pub fn of_type(media: &str) -> Option<Self> {
        match media.to_ascii_lowercase().as_str() {
            "application/json" | "application/*" | "*/*" => Some(Self::Json),
            "text/plain" | "text/*" => Some(Self::Plain),
            "text/html" => Some(Self::Html),
            "application/xml" => Some(Self::Xml),
            _ => None,
        }
    }

    fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json; charset=utf-8",
            Self::Plain => "text/plain; charset=utf-8",
            Self::Html => "text/html; charset=utf-8",
            Self::Xml => "application/xml; charset=utf-8",
            Self::Grpc => "application/grpc",
        }
    }

    fn body(self, message: &str, request_id: &str, templates: &ErrorBodyTemplates) -> String {
        let own = match self {
            Self::Json => &templates.json,
            Self::Plain => &templates.plain,
            Self::Html => &templates.html,
            Self::Xml => &templates.xml,
            Self::Grpc => &None,
        };
        let escaped = match self {
            Self::Json => json_text(message),
            Self::Html | Self::Xml => markup_text(message),
            Self::Plain | Self::Grpc => message.to_owned(),
        };
        if let Some(template) = own {
            return template
                .replacen("%s", &escaped, 1)
                .replacen("%s", request_id, 1);
        }
        match self {
            Self::Json => {
                format!("{{\n  \"message\":\"{escaped}\",\n  \"request_id\":\"{request_id}\"\n}}")
            }
            Self::Plain => format!("{escaped}\nrequest_id: {request_id}\n"),
            Self::Xml => format!(
                "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<error>\n  \
                    <message>{escaped}</message>\n  <requestid>{request_id}</requestid>\n</error>\n"
            ),
            Self::Html => format!(
                "<!doctype html>\n<html>\n  <head>\n    <meta charset=\"utf-8\">\n    \
                 <title>Error</title>\n  </head>\n  <body>\n    <h1>Error</h1>\n    \
                 <p>{escaped}.</p>\n    <p>request_id: {request_id}</p>\n  </body>\n</html>\n"
            ),
            Self::Grpc => String::new(),
        }
    }
}

fn is_for_grpc(headers: &Headers) -> bool {
    let content_type = headers.get_str("Content-Type").unwrap_or_default();
    content_type.starts_with("application/grpc") || headers.contains("grpc-status")
}

/// Sets `response` to a response of the gateway. The reply's Content-Type overrides `form`, unless
/// that is gRPC: its clients only understand a status.
pub fn render(
    reply: Reply,
    form: ErrorFormat,
    request_id: &RequestId,
    templates: &ErrorBodyTemplates,
    response: &mut Response,
) {
    let Reply {
        status,
        headers,
        body,
        ..
    } = reply;
    response.status = status;
    response.reason = None;
    response.tunnel = None;
    response.headers.clear();
    for (name, value) in headers.iter() {
        response.headers.append(name, value);
    }

    // A gRPC client needs a status even for a success, unless the reply is already meant for it.
    let needs_status = form == ErrorFormat::Grpc && (status >= 300 || !is_for_grpc(&headers));
    let message = match body {
        ReplyBody::Bytes(bytes) if needs_status => {
            json_message(&bytes).unwrap_or_else(|| default_message(status))
        }
        ReplyBody::Empty if needs_status => default_message(status),
        ReplyBody::Bytes(bytes) => return put_body(response, bytes),
        ReplyBody::Empty | ReplyBody::InPlace => return put_body(response, Bytes::new()),
        ReplyBody::Message(message) => message,
        ReplyBody::Default | ReplyBody::Failure(_) => default_message(status),
    };
    let content_type = headers.get_str("Content-Type");
    let form = match form {
        ErrorFormat::Grpc => form,
        _ => content_type.and_then(ErrorFormat::accepted).unwrap_or(form),
    };
    response.headers.set("Content-Type", form.content_type());
    if form == ErrorFormat::Grpc {
        // unless the client is told to use HTTP/2, and so is no gRPC client
        if headers.get_str("upgrade") != Some("HTTP/2") {
            response.status = 200;
        }
        if !headers.contains("grpc-status") {
            GrpcStatus::from_http(status).write(&message, &mut response.headers);
        }
    }
    put_body(
        response,
        Bytes::from(form.body(&message, request_id.as_str(), templates)),
    );
}

/// nginx's default page for a status. Kong sends it if nginx rejects a request before Kong sees it.
pub fn nginx_page(status: u16) -> Bytes {
    let reason = http::StatusCode::from_u16(status)
        .ok()
        .and_then(|s| s.canonical_reason())
        .unwrap_or_default();
    Bytes::from(format!(
        "<html>\r\n<head><title>{status} {reason}</title></head>\r\n<body>\r\n<center><h1>{status} \
            {reason}</h1></center>\r\n</body>\r\n</html>\r\n"
    ))
}

/// Sets `response` to nginx's default page for its status.
pub fn put_nginx_page(response: &mut Response) {
    response
        .headers
        .set("Content-Type", "text/html; charset=UTF-8");
    put_body(response, nginx_page(response.status));
}

fn put_body(response: &mut Response, body: Bytes) {
    response
        .headers
        .set("Content-Length", itoa::Buffer::new().format(body.len()));
    response.body = body.into();
}

/// The message in a plugin's JSON response, such as `{"message": "..."}`.
pub(super) fn json_message(body: &[u8]) -> Option<String> {
    let short = (body.len() <= MAX_JSON).then_some(body)?;
    let body = schema::json_value::parse(short).ok()?;
    let message = body.get("message").or(body.get("error_description"))?;
    Some(message.as_str()?.to_owned())
}

fn json_text(text: &str) -> String {
    let quoted = serde_json::Value::from(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}

fn markup_text(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use troop_http::{Body, Request, Response};
    use troop_plugin::Reply;
    use troop_plugin::exchange::RequestId;

    use super::{ErrorBodyTemplates, ErrorFormat, FallbackFormat, render};

    fn form(
        accept: Option<&str>,
        content_type: Option<&str>,
        fallback: FallbackFormat,
    ) -> ErrorFormat {
        let mut request = Request::default();
        for (name, value) in [("Accept", accept), ("Content-Type", content_type)] {
            if let Some(value) = value {
                request.headers.append(name, value);
            }
        }
        ErrorFormat::of(Some(&request), fallback)
    }

    #[test]
    fn forms() {
        let proxy = FallbackFormat::ContentTypeOr(ErrorFormat::Plain);
        assert_eq!(form(None, None, FallbackFormat::Json), ErrorFormat::Json);
        assert_eq!(form(None, None, proxy), ErrorFormat::Plain);
        assert_eq!(
            form(None, Some("application/json"), proxy),
            ErrorFormat::Json
        );
        assert_eq!(
            form(Some("text/html;q=0.5, application/xml"), None, proxy),
            ErrorFormat::Xml
        );
        assert_eq!(
            form(Some("image/png"), None, FallbackFormat::Json),
            ErrorFormat::Json
        );
        assert_eq!(
            form(Some("text/*"), None, FallbackFormat::Json),
            ErrorFormat::Plain
        );
        assert_eq!(
            form(None, Some("application/grpc+proto"), FallbackFormat::Json),
            ErrorFormat::Grpc
        );
    }

    #[test]
    fn bodies() {
        let mut response = Response::default();
        let id = RequestId([b'a'; 32]);
        render(
            Reply::error(404, "no \"x\""),
            ErrorFormat::Json,
            &id,
            &ErrorBodyTemplates::default(),
            &mut response,
        );
        let Body::Bytes(body) = &response.body else {
            panic!("a body")
        };
        let id = "a".repeat(32);
        assert_eq!(
            body,
            &format!("{{\n  \"message\":\"no \\\"x\\\"\",\n  \"request_id\":\"{id}\"\n}}")
        );
        assert_eq!(
            response.headers.get_str("content-length"),
            Some(body.len().to_string().as_str())
        );
    }
}
