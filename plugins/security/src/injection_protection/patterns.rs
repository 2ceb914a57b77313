//! Patterns for known kinds of injections.
//!
//! They expect decoded text and ignore case and their own spaces (`\#` is a `#`). Single words such
//! as `select` or `or` are common in ordinary text, so each pattern needs something around them
//! that isn't. `tests.rs` has examples of both.

/// The names in configurations.
#[rustfmt::skip] // one line
pub const NAMES: &[&str] =
    &["sql", "js", "ssi", "xpath_abbreviated", "xpath_extended", "java_exception"];

/// The patterns for injections of this type.
pub fn of_type(name: &str) -> &'static [&'static str] {
    match name {
        "sql" => SQL,
        "js" => JS,
        "ssi" => SSI,
        "xpath_abbreviated" => XPATH_ABBREVIATED,
        "xpath_extended" => XPATH_EXTENDED,
        "java_exception" => JAVA_EXCEPTION,
        _ => &[],
    }
}

const SQL: &[&str] = &[
    // ' or 'a'='a
    // 1) or id>0
    r#"(?: ['"`] | \b\d+ ) [\s)]* (?: \b(?:x?or|and)\b | \|\| | && ) [\s('"`!+-]* (?:not\s+)?
        (?: [\w.@]* ['"`\s)]* =
        | [\w.@]+ ['"`\s)]*
            (?: [<>] | \blike\s*['"(%] | \bis\s+(?:not\s+)?null\b | \bin\s*\( | \bbetween\s+['"\d] )
        )"#,
    // or 1=1
    r#"\b(?:x?or|and)\b [\s(]*
        (?: \d+ \s* [=<>]{1,2} \s* \d | '[^']*' \s*=\s* ' | "[^"]*" \s*=\s* " )"#,
    // ' or true--
    r#"['"`] [\s)]* (?: \b(?:x?or|and)\b | \|\| | && ) [\s(]* (?:not\s+)? (?:true|false|\d+) [\s)]*
        (?: -- | \# | ; )"#,
    // union all select null
    // union select password from
    r#"\bunion\b [\s(]* (?:all\b|distinct\b)? [\s(]* \bselect\b [\s(]*
        (?: (?:all|distinct|null)\b | [\d*@'"] | [\w.`]+ \s* (?: [,(] | \bfrom\b ) )"#,
    // ; drop table a
    r"; \s* (?:
        (?:drop|alter|create|truncate) \s+ (?:table|database|schema|view|index|user|role|login|
            function|procedure|trigger)\b
        | insert\s+into\b | delete\s+from\b | update\s+\S+\s+set\b
        | select\s+ (?: [\d*@'] | null\b | [\w.]+ \s* [,(] | [\w.]+ \s+ from\b )
        | exec(?:ute)?\s+[\w.@(] | declare\s+@ | shutdown\b | waitfor\s+delay\b
        | grant\s+\w+\s+(?:on|to)\b
        )",
    // a whole statement
    r"^\s* (?:
        drop \s+ (?:table|database|schema) \s+ \S
        | truncate \s+ table \s+ \S
        | insert \s+ into \s+ \S+ \s* (?: \( | values\b | select\b | $ )
        | delete \s+ from \s+ [\w.`]+ \s* (?: where\b | ; | -- )
        | update \s+ \S+ \s+ set \s+ [\w.`]+ \s* =
        | select \s+ [\w.,`*\s]+ \s from \s+ [\w.`]+ \s*
            (?: where\b | limit\s+\d | order\s+by\b | ; | -- | $ )
        )",
    // admin'--
    r#"';?-- | ['"] \s* ;? \s* (?: --[\s-]* | \#\s* ) $"#,
    // admin' -- x, but not the inches in 27" -- new
    r#"^ [\w.@-]* (?: ' | [a-z_@] [\d.-]* " | " [);] ) [\s);]* (?: -- | \# ) \s"#,
    // sleep(5)
    r"\b (?: sleep\s*\(\s*\d | benchmark\s*\(\s*\d+\s*, | pg_sleep\s*\( | waitfor\s+delay\s*'
        | dbms_(?:pipe|lock|output)\.\w | utl_(?:http|inaddr|file)\.\w
        | xp_(?:cmdshell|regread|dirtree)\b | sp_executesql\b | load_file\s*\(
        | (?:extractvalue|updatexml)\s*\( | into\s+(?:out|dump)file\b )",
    // information_schema.tables
    r"\b (?: information_schema\.\w | sys\.(?:objects|tables|databases)\b | sysobjects\b
        | sqlite_master\b | pg_catalog\.\w | all_tab_columns\b ) | @@version\b",
    // order by 5--
    r"\b(?:order|group) \s+ by \s+ \d+ \s* (?: -- | \# | /\* ) | \bhaving \s+ \d+ \s*=\s* \d",
];

const JS: &[&str] = &[
    r"</?script (?: [\s/>] | $ )",
    // <img src=x onerror=alert(1)>
    r#"<[a-z!/?] [^>]* [\s/"'`] on[a-z]{3,30} \s*="#,
    // " onmouseover="alert(1)
    r#"["'`] \s* /? \s* on (?: error | load | click | focus | blur | change | input | submit
        | key[a-z]+ | mouse[a-z]+ | pointer[a-z]+ | touch[a-z]+ | toggle | animation[a-z]+ )
        \s* = \s* \S"#,
    // javascript:alert(1)
    r#"j\s*a\s*v\s*a\s*s\s*c\s*r\s*i\s*p\s*t\s* : \s* [^\s"'<>]* [(=\[`+]
        | \bvbscript\s*:\s*\w+\s*\("#,
    r"\bdata\s*:\s*text/html\b | \bsrcdoc\s*=",
    r"<(?:iframe|embed|applet|object|base|meta)\s [^>]* (?:src|data|code|href|http-equiv) \s*=",
    r"\bdocument\s*\.\s* (?: cookie\b | write(?:ln)?\s*\( | domain\s*= | location\b )
        | \beval\s*\(\s* (?: atob | string\.fromcharcode | unescape )\b",
];

const SSI: &[&str] = &[
    r"<!--\s*\#\s* (?:include|exec|echo|config|printenv|set|flastmod|fsize|if|elif|else|endif)\b",
];

const XPATH_ABBREVIATED: &[&str] = &[
    // //user[1]
    // //*
    r"(?: ^ | [^:\w/] ) //
        (?: @? [\w-]+ (?: :[\w-]+ )? \s* (?: \[ | /@ | /text\( | \| ) | \* (?: \s*$ | [\[/|] ) )",
    // /users/user[name='a']
    r#"[/\w] \[ \s* (?: @[\w:-]+ | [\w:-]+\s*=\s*['"] | text\(\) | position\(\) | last\(\) )"#,
    // ' or '1'='1
    r#"['"] \s* \]? \s*
        (?: \|\s*/ | \b(?:or|and)\b \s* ['"(]* [\w@.:-]* ['")]* \s*=\s* ['"\w] )"#,
    r"\.\./@\w | \|\s*//",
];

const XPATH_EXTENDED: &[&str] = &[
    // child::user[1]
    r#"\b (?: ancestor(?:-or-self)? | attribute | child | descendant(?:-or-self)? | following
        | following-sibling | namespace | parent | preceding | preceding-sibling | self )
        \s*::\s* (?: \* | @ | node\s*\( | text\s*\( | [\w-]+ \s* (?: [\[/|)'"] | $ ) )"#,
    // string-length(//user[1]/name)
    r"\b (?: count | string-length | substring | name | local-name | namespace-uri | contains
        | starts-with | normalize-space | doc | document | string )
        \s*\(\s* (?: // | /[\w*] | \.\.?[/,)] | @\w | [\w-]+:: )",
];

const JAVA_EXCEPTION: &[&str] = &[
    r"\bException\ in\ thread\b",
    r"\bat\s+ [\w$.]+ \. [\w$<>]+ \( [\w$]+\.(?:java|kt|scala):\d+ \)",
    r"\bjavax?\.[a-z.]+\.\w*(?:Exception|Error)\b",
];
