//! Expands `macro_rules!`, because macros declare `Settings` and other public types.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::{Context, Result, bail};
use proc_macro2::{Delimiter, Group, Ident, TokenStream, TokenTree};
use quote::ToTokens;
use syn::parse::discouraged::Speculative;
use syn::parse::{ParseStream, Parser};

/// A part of either side of a rule.
enum Part {
    Token(TokenTree),
    Group(Delimiter, Vec<Part>),
    /// `$name:fragment` in a pattern. In a template, it has no fragment.
    Variable {
        name: String,
        fragment: String,
    },
    /// `$(...)*`, `$(...)+` or `$(...)?`, with its separator.
    Repetition(Vec<Part>, Option<TokenTree>),
}

#[derive(Clone, Copy, PartialEq)]
enum Side {
    Pattern,
    Template,
}

/// What the variables of a pattern have matched.
#[derive(Clone, Default)]
struct Captures {
    values: BTreeMap<String, TokenStream>,
    /// For each variable within a repetition, the captures of each round of that repetition.
    rounds: BTreeMap<String, Rc<[Captures]>>,
}

/// Applies the first of the `rules` that matches the input.
pub fn expand(rules: &TokenStream, input: &TokenStream) -> Result<TokenStream> {
    let mut sides = rules.clone().into_iter().filter_map(|token| match token {
        TokenTree::Group(side) => Some(side.stream()),
        _ => None,
    });

    while let (Some(pattern), Some(template)) = (sides.next(), sides.next()) {
        let pattern = read_parts(pattern, Side::Pattern)?;
        let mut captures = Captures::default();
        if capture_all(&pattern, input.clone(), &mut captures).is_ok() {
            return fill(&read_parts(template, Side::Template)?, &captures);
        }
    }
    bail!("no rule matches, or it has a fragment that tests/interface/src/macros.rs lacks")
}

fn read_parts(tokens: TokenStream, side: Side) -> Result<Vec<Part>> {
    let mut parts = Vec::new();
    let mut tokens = tokens.into_iter();
    while let Some(token) = tokens.next() {
        parts.push(match token {
            TokenTree::Group(group) => {
                Part::Group(group.delimiter(), read_parts(group.stream(), side)?)
            }
            TokenTree::Punct(mark) if mark.as_char() == '$' => {
                read_after_dollar(&mut tokens, side)?
            }
            token => Part::Token(token),
        });
    }
    Ok(parts)
}

fn read_after_dollar(tokens: &mut impl Iterator<Item = TokenTree>, side: Side) -> Result<Part> {
    match tokens.next().context("nothing follows `$`")? {
        TokenTree::Group(group) => {
            let is_operator = |token: &TokenTree| ["*", "+", "?"].contains(&&*token.to_string());
            let separator = tokens.take_while(|token| !is_operator(token)).last();
            Ok(Part::Repetition(
                read_parts(group.stream(), side)?,
                separator,
            ))
        }
        TokenTree::Ident(name) if name == "crate" => Ok(Part::Token(name.into())),
        name => {
            let fragment = match side {
                Side::Pattern => tokens
                    .nth(1)
                    .context("a variable has no fragment")?
                    .to_string(),
                Side::Template => String::new(),
            };
            Ok(Part::Variable {
                name: name.to_string(),
                fragment,
            })
        }
    }
}

fn variables(parts: &[Part]) -> Vec<&str> {
    let mut names = Vec::new();
    for part in parts {
        match part {
            Part::Variable { name, .. } => names.push(name.as_str()),
            Part::Group(_, inner) | Part::Repetition(inner, _) => names.extend(variables(inner)),
            Part::Token(_) => {}
        }
    }
    names
}

/// Matches the whole input.
fn capture_all(pattern: &[Part], input: TokenStream, captures: &mut Captures) -> syn::Result<()> {
    let parser = |input: ParseStream| capture(pattern, input, captures);
    parser.parse2(input)
}

/// Matches the start of the input.
fn capture(pattern: &[Part], input: ParseStream, captures: &mut Captures) -> syn::Result<()> {
    for part in pattern {
        match part {
            Part::Token(token) => expect_token(token, input)?,
            Part::Group(delimiter, inner) => match input.parse::<TokenTree>()? {
                TokenTree::Group(group) if group.delimiter() == *delimiter => {
                    capture_all(inner, group.stream(), captures)?;
                }
                _ => return Err(input.error("expected brackets")),
            },
            Part::Variable { name, fragment } => {
                captures
                    .values
                    .insert(name.clone(), read_fragment(fragment, input)?);
            }
            Part::Repetition(inner, separator) => {
                let rounds: Rc<[Captures]> =
                    capture_rounds(inner, separator.as_ref(), input).into();
                for name in variables(inner) {
                    captures.rounds.insert(name.to_owned(), Rc::clone(&rounds));
                }
            }
        }
    }
    Ok(())
}

/// Matches a pattern as often as possible.
fn capture_rounds(
    pattern: &[Part],
    separator: Option<&TokenTree>,
    input: ParseStream,
) -> Vec<Captures> {
    let mut rounds = Vec::new();
    while !input.is_empty() {
        let (attempt, mut round) = (input.fork(), Captures::default());
        let is_separated = rounds.is_empty()
            || separator.is_none_or(|separator| expect_token(separator, &attempt).is_ok());
        if !is_separated || capture(pattern, &attempt, &mut round).is_err() {
            break;
        }

        input.advance_to(&attempt);
        rounds.push(round);
    }
    rounds
}

fn expect_token(expected: &TokenTree, input: ParseStream) -> syn::Result<()> {
    if input.parse::<TokenTree>()?.to_string() == expected.to_string() {
        Ok(())
    } else {
        Err(input.error(format!("expected `{expected}`")))
    }
}

fn read_fragment(fragment: &str, input: ParseStream) -> syn::Result<TokenStream> {
    Ok(match fragment {
        "block" => input.parse::<syn::Block>()?.into_token_stream(),
        "expr" => input.parse::<syn::Expr>()?.into_token_stream(),
        "ident" => input.parse::<Ident>()?.into_token_stream(),
        "item" => input.parse::<syn::Item>()?.into_token_stream(),
        "lifetime" => input.parse::<syn::Lifetime>()?.into_token_stream(),
        "literal" => input.parse::<syn::Lit>()?.into_token_stream(),
        "meta" => input.parse::<syn::Meta>()?.into_token_stream(),
        "pat" => syn::Pat::parse_multi_with_leading_vert(input)?.into_token_stream(),
        "pat_param" => syn::Pat::parse_single(input)?.into_token_stream(),
        "path" | "ty" => input.parse::<syn::Type>()?.into_token_stream(),
        "tt" => input.parse::<TokenTree>()?.into_token_stream(),
        "vis" => input.parse::<syn::Visibility>()?.into_token_stream(),
        _ => return Err(input.error(format!("unknown fragment `{fragment}`"))),
    })
}

fn fill(template: &[Part], captures: &Captures) -> Result<TokenStream> {
    let mut output = TokenStream::new();
    for part in template {
        match part {
            Part::Token(token) => token.to_tokens(&mut output),
            Part::Group(delimiter, inner) => {
                Group::new(*delimiter, fill(inner, captures)?).to_tokens(&mut output);
            }
            Part::Variable { name, .. } => {
                let value = captures.values.get(name);
                value
                    .with_context(|| format!("`${name}` has no value"))?
                    .to_tokens(&mut output);
            }
            Part::Repetition(inner, separator) => {
                let mut names = variables(inner).into_iter();
                let rounds = names.find_map(|name| captures.rounds.get(name));

                for (index, round) in rounds.context("nothing repeats")?.iter().enumerate() {
                    if index > 0 {
                        separator.to_tokens(&mut output);
                    }

                    // A round can also use the variables outside of its repetition.
                    let mut visible = round.clone();
                    visible.values.extend(captures.values.clone());
                    fill(inner, &visible)?.to_tokens(&mut output);
                }
            }
        }
    }
    Ok(output)
}
