//! Turns the text of a query into statements.

pub(crate) mod ast;
mod expression;
mod lexer;
mod parser;
pub(crate) mod pattern;
mod statement;

pub(crate) use self::statement::parse_statements;
