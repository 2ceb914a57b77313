//! The spans and attributes that Lua code has recorded with `kong.tracing`.

use schema::{Object, Value};
use troop_lua::spans::{LuaTrace, is_root_or_plugin_span};
use troop_plugin::Exchange;

use crate::opentelemetry::RequestTrace;
use crate::opentelemetry::messages::{AttributeValue, KeyValue, Span, SpanEvent, Status};

/// Gives a new trace the IDs that code has already seen, and shows its IDs to later code. The ID
/// of a client's trace stays.
pub fn join(x: &mut Exchange, mut trace: RequestTrace, is_from_client: bool) -> RequestTrace {
    if let Some(seen) = x.find_shared::<LuaTrace>() {
        trace.root = seen.root;
        if !is_from_client {
            trace.id.value = seen.id;
        }
    }
    let shown = x.shared::<LuaTrace>();
    (shown.id, shown.root) = (trace.id.value, trace.root);
    trace
}

/// Adds to the spans of a request, of which the first is its own.
pub fn add(spans: &mut Vec<Span>, recorded: &LuaTrace) {
    for (id, span) in &recorded.spans {
        // `tracing_instrumentations` may leave out the span of the plugin that started this one.
        let parent = span.parent.to_be_bytes();
        let lacks_parent = is_root_or_plugin_span(recorded.root, span.parent)
            && spans.iter().all(|sent| sent.span_id != parent);

        let Some(root) = spans.first_mut() else {
            return;
        };
        let status = span.status.map(|code| Status { code });
        let events = span.events.iter().map(|event| SpanEvent {
            time_unix_nano: event.time_ns as u64,
            name: event.name.clone(),
            attributes: attributes(&event.attributes),
        });
        if *id == recorded.root {
            root.attributes
                .retain(|known| !span.attributes.contains_key(&known.key));
            root.attributes.extend(attributes(&span.attributes));
            root.events.extend(events);
            root.status = status.or(root.status.take());
            if span.name != "kong" {
                root.name.clone_from(&span.name);
            }
            continue;
        }
        let start = span.start_time_ns as u64;
        // one that wasn't finished ends with the request
        let end = span
            .end_time_ns
            .map_or(root.end_time_unix_nano, |end| end as u64);
        let child = Span {
            trace_id: root.trace_id.clone(),
            trace_state: root.trace_state.clone(),
            span_id: id.to_be_bytes().to_vec(),
            parent_span_id: match lacks_parent {
                true => root.span_id.clone(),
                false => parent.to_vec(),
            },
            name: span.name.clone(),
            kind: span.kind,
            start_time_unix_nano: start,
            end_time_unix_nano: end.max(start),
            attributes: attributes(&span.attributes),
            events: events.collect(),
            status,
        };
        spans.push(child);
    }
}

/// As in Kong, all numbers are floats. Tables become JSON.
fn attributes(values: &Object) -> Vec<KeyValue> {
    let pairs = values.iter().map(|(name, value)| {
        let value = match value {
            Value::String(text) => AttributeValue::Text(text.clone()),
            Value::Bool(value) => AttributeValue::Boolean(*value),
            Value::Number(number) => AttributeValue::Number(number.as_f64().unwrap_or_default()),
            other => AttributeValue::Text(other.to_string()),
        };
        KeyValue::new(name.as_str(), value)
    });
    pairs.collect()
}
