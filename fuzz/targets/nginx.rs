//! nginx's configuration files, and Kong's templates for them.

use troop_settings::nginx::syntax::{self, Directive, DirectiveBody};
use troop_settings::nginx::template::Template;

use super::FuzzTarget;

pub const TARGETS: &[FuzzTarget] = &[FuzzTarget::new("nginx_conf", nginx_conf)];

fn nginx_conf(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);

    // A loss in a template is named with the line that it has in the file.
    let template = Template::new(&text);
    assert_eq!(template.text.lines().count(), text.lines().count());
    Template::in_module(&text);

    let Ok(directives) = syntax::parse(&text) else {
        return false;
    };

    // Nothing in a valid text hides a directive that follows it.
    let longer = syntax::parse(&format!("{text}\ndeny all;")).expect("still valid");
    let (last, earlier) = longer.split_last().expect("a directive");
    assert_eq!(earlier, directives);
    assert_eq!(last.name, "deny");
    assert_eq!(last.line, text.matches('\n').count() + 2);

    let written = in_quotes(&directives);
    let again = syntax::parse(&written).expect("what was written is valid");
    assert_eq!(in_quotes(&again), written);
    true
}

/// The directives in nginx's syntax, with each word in quotes and without Lua code.
fn in_quotes(directives: &[Directive]) -> String {
    let mut text = String::new();
    for directive in directives {
        for word in std::iter::once(&directive.name).chain(&directive.arguments) {
            text += &format!("'{}' ", word.replace('\\', "\\\\").replace('\'', "\\'"));
        }
        match directive.body {
            DirectiveBody::None => text.push(';'),
            _ => text += &format!("{{{}}}", in_quotes(directive.children())),
        }
    }
    text
}
