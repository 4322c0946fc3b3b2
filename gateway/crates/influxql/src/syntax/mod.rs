//! Turns the text of a query into statements.

pub(crate) mod ast;
mod database;
mod expression;
pub(crate) mod lexer;
mod parser;
pub(crate) mod pattern;
mod statement;
pub(crate) mod unsupported;

pub(crate) use self::statement::parse_statements;
