//! The state of the parser, which looks one token ahead.

use std::sync::Arc;

use super::ast::Operator;
use super::lexer::{self, Token};
use super::pattern::{self, Pattern};
use crate::storage::{QueryError, Result, bail};

/// Of parentheses, calls and subqueries together. It bounds the recursion of the parser, planner and executor.
const MAX_DEPTH: usize = 32;
/// A node of the tree is much larger than its text.
const MAX_OPERANDS: usize = 20_000;
/// One parameter can be used many times.
const MAX_BOUND_BYTES: usize = 1 << 20;
const MAX_QUOTED_CHARS: usize = 64;

pub(super) type Parameters = serde_json::Map<String, serde_json::Value>;

pub(super) struct Parser<'a> {
    text: &'a str,
    parameters: &'a Parameters,
    /// The next token, which spans `start..end`.
    pub(super) token: Token,
    start: usize,
    end: usize,
    /// Whether white space precedes the token.
    pub(super) is_after_blank: bool,
    depth: usize,
    operands: usize,
    regex_bytes: usize,
    bound_bytes: usize,
}

impl<'a> Parser<'a> {
    pub(super) fn new(text: &'a str, parameters: &'a Parameters) -> Self {
        let mut parser = Self {
            text,
            parameters,
            token: Token::End,
            start: 0,
            end: 0,
            is_after_blank: false,
            depth: 0,
            operands: 0,
            regex_bytes: 0,
            bound_bytes: 0,
        };
        parser.advance();
        parser
    }

    pub(super) fn advance(&mut self) {
        let rest = lexer::skip_blanks(&self.text[self.end..]);
        let (token, length) = lexer::first_token(rest);
        self.token = token;
        self.start = self.text.len() - rest.len();
        self.is_after_blank = self.start > self.end;
        self.end = self.start + length;
    }

    pub(super) fn token_text(&self) -> &'a str {
        &self.text[self.start..self.end]
    }

    /// Whether the token is this word or symbol, without quotes and in either case.
    pub(super) fn is_at(&self, word: &str) -> bool {
        self.token_text().eq_ignore_ascii_case(word)
    }

    pub(super) fn accept(&mut self, word: &str) -> bool {
        let is_found = self.is_at(word);
        if is_found {
            self.advance();
        }
        is_found
    }

    pub(super) fn expect(&mut self, word: &str) -> Result<()> {
        if self.accept(word) { Ok(()) } else { Err(self.unexpected(word)) }
    }

    pub(super) fn unexpected(&self, expected: &str) -> QueryError {
        let found = match &self.token {
            Token::End => "EOF",
            Token::Keyword(text) | Token::Invalid(text) => text,
            Token::Identifier(text) | Token::String(text) => text.as_str(),
            _ => self.token_text(),
        };
        self.error_here(&format!("found {found:.MAX_QUOTED_CHARS$}, expected {expected}"))
    }

    pub(super) fn error_here(&self, message: &str) -> QueryError {
        let before = &self.text[..self.start];
        let line = before.matches('\n').count() + 1;
        let mut column = before.chars().rev().take_while(|char| *char != '\n').count() + 1;
        // InfluxDB counts the end of a query as a character if it ends a word.
        if self.token == Token::End && before.ends_with(|char: char| char.is_ascii_alphabetic()) {
            column += 1;
        }
        QueryError(format!("{message} at line {line}, char {column}"))
    }

    pub(super) fn identifier(&mut self) -> Result<String> {
        let Token::Identifier(name) = &mut self.token else { return Err(self.unexpected("identifier")) };
        let name = std::mem::take(name);
        self.advance();
        Ok(name)
    }

    pub(super) fn regex(&mut self) -> Result<Arc<Pattern>> {
        if self.token != Token::Operator(Operator::Divide) {
            return Err(self.unexpected("regex"));
        }
        let (source, length) =
            lexer::regex(&self.text[self.end..]).ok_or_else(|| self.error_here("unterminated regex"))?;
        let pattern = Pattern::compile(&source, pattern::MAX_TOTAL_BYTES - self.regex_bytes)
            .map_err(|error| self.error_here(&error.0))?;
        self.regex_bytes += pattern.bytes;
        self.end += length;
        self.advance();
        Ok(Arc::new(pattern))
    }

    /// Reads the name after `$`, and returns the value that is bound to it.
    pub(super) fn parameter(&mut self) -> Result<&'a serde_json::Value> {
        let name = if let Token::Identifier(name) = &self.token { name } else { self.token_text() };
        let Some(value) = self.parameters.get(name) else { bail!("missing parameter: {name:.MAX_QUOTED_CHARS$}") };
        self.bound_bytes += value.as_str().map_or(0, str::len);
        if self.bound_bytes > MAX_BOUND_BYTES {
            bail!("the parameters add more than {MAX_BOUND_BYTES} bytes to the query; use shorter ones");
        }
        self.advance();
        Ok(value)
    }

    /// One or more items with commas between them.
    pub(super) fn list<T>(&mut self, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.accept(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    pub(super) fn parenthesized<T>(&mut self, content: fn(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == MAX_DEPTH {
            bail!("parentheses, functions and subqueries are nested more than {MAX_DEPTH} deep; simplify the query");
        }
        self.expect("(")?;
        self.depth += 1;
        let content = content(self)?;
        self.depth -= 1;
        self.expect(")")?;
        Ok(content)
    }

    pub(super) fn count_operand(&mut self) -> Result<()> {
        self.operands += 1;
        if self.operands > MAX_OPERANDS {
            bail!("the query has more than {MAX_OPERANDS} names and values; split it");
        }
        Ok(())
    }
}
