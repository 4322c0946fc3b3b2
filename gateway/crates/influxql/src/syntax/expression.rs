//! The grammar of expressions.

use super::ast::{Cast, Expr, Operator};
use super::lexer::{self, Token};
use super::parser::Parser;
use crate::storage::{FieldType, Result, bail};
use crate::value::Value;

const CASTS: [(&str, Cast); 7] = [
    ("float", Cast::Type(FieldType::Float)),
    ("integer", Cast::Type(FieldType::Integer)),
    ("unsigned", Cast::Type(FieldType::Unsigned)),
    ("string", Cast::Type(FieldType::String)),
    ("boolean", Cast::Type(FieldType::Boolean)),
    ("field", Cast::Field),
    ("tag", Cast::Tag),
];

impl Parser<'_> {
    pub(super) fn expression(&mut self) -> Result<Expr> {
        self.operators_above(0)
    }

    fn operators_above(&mut self, precedence: u8) -> Result<Expr> {
        let mut left = self.signed_operand()?;
        while let Token::Operator(first) = self.token
            && first.precedence() > precedence
        {
            let mut rest = Vec::with_capacity(1);
            while let Token::Operator(operator) = self.token
                && operator.precedence() == first.precedence()
            {
                self.advance();
                let right = match operator {
                    Operator::Matches | Operator::NotMatches => Expr::Regex(self.regex()?),
                    _ => self.operators_above(first.precedence())?,
                };
                rest.push((operator, right));
            }
            left = Expr::Chain(Box::new(left), rest);
        }
        Ok(left)
    }

    fn signed_operand(&mut self) -> Result<Expr> {
        if !self.accept("-") {
            self.accept("+");
            return self.operand();
        }
        Ok(match self.operand()? {
            Expr::Duration(duration) if duration > i64::MIN => Expr::Duration(-duration),
            Expr::Literal(Value::Float(number)) => Expr::Literal(Value::Float(-number)),
            Expr::Literal(value) => match value.as_integer().and_then(|number| i64::try_from(-number).ok()) {
                Some(number) => Expr::Literal(Value::Integer(number)),
                None => return Err(self.error_here("expected a number that fits 64 bits after -")),
            },
            other => Expr::Chain(Box::new(Expr::Literal(Value::Integer(-1))), vec![(Operator::Multiply, other)]),
        })
    }

    fn operand(&mut self) -> Result<Expr> {
        self.count_operand()?;
        match self.token {
            Token::Punctuation("(") => self.parenthesized(Self::expression),
            Token::Punctuation("$") => self.bound_value().map(Expr::Literal),
            Token::Operator(Operator::Divide) => self.regex().map(Expr::Regex),
            Token::Operator(Operator::Multiply) => {
                self.advance();
                match self.cast()? {
                    Some(Cast::Type(_)) => Err(self.error_here("expected field or tag after *::")),
                    cast => Ok(Expr::Wildcard(cast)),
                }
            }
            Token::Identifier(_) => self.name_or_call(),
            Token::Keyword("DISTINCT") => {
                self.advance();
                let arguments =
                    if self.is_at("(") { self.arguments()? } else { vec![Expr::Name(self.identifier()?, None)] };
                Ok(Expr::Call("distinct".to_owned(), arguments))
            }
            _ => self.literal(),
        }
    }

    fn name_or_call(&mut self) -> Result<Expr> {
        let mut name = self.identifier()?;
        if self.is_at("(") && !self.is_after_blank {
            return Ok(Expr::Call(name.to_lowercase(), self.arguments()?));
        }
        while self.accept(".") {
            name.push('.');
            name.push_str(&self.identifier()?);
        }
        Ok(Expr::Name(name, self.cast()?))
    }

    pub(super) fn arguments(&mut self) -> Result<Vec<Expr>> {
        self.parenthesized(|parser| if parser.is_at(")") { Ok(Vec::new()) } else { parser.list(Self::expression) })
    }

    fn cast(&mut self) -> Result<Option<Cast>> {
        if !self.accept("::") {
            return Ok(None);
        }
        let Some((_, cast)) = CASTS.iter().find(|(name, _)| self.is_at(name)) else {
            return Err(self.unexpected(&CASTS.map(|(name, _)| name).join(", ")));
        };
        self.advance();
        Ok(Some(*cast))
    }

    fn literal(&mut self) -> Result<Expr> {
        let literal = match &self.token {
            Token::String(text) => Expr::Literal(Value::text(text)),
            Token::Keyword("TRUE") => Expr::Literal(Value::Boolean(true)),
            Token::Keyword("FALSE") => Expr::Literal(Value::Boolean(false)),
            Token::Number => {
                Expr::Literal(number(self.token_text()).ok_or_else(|| self.error_here("unable to parse number"))?)
            }
            Token::Duration => match lexer::duration(self.token_text()) {
                Some(duration) => Expr::Duration(duration),
                None => {
                    bail!("invalid duration {:.64}; use ns, u, ms, s, m, h, d or w, up to 292 years", self.token_text())
                }
            },
            _ => return Err(self.unexpected("identifier, string, number, bool")),
        };
        self.advance();
        Ok(literal)
    }

    fn bound_value(&mut self) -> Result<Value> {
        self.advance();
        match self.parameter()? {
            serde_json::Value::String(text) => Ok(Value::text(text)),
            serde_json::Value::Bool(value) => Ok(Value::Boolean(*value)),
            value if let Some(number) = value.as_i64() => Ok(Value::Integer(number)),
            value if let Some(number) = value.as_u64() => Ok(Value::Unsigned(number)),
            value if let Some(number) = value.as_f64() => Ok(Value::Float(number)),
            _ => bail!("unable to bind a parameter that is not a string, number or boolean"),
        }
    }
}

fn number(text: &str) -> Option<Value> {
    if text.contains('.') {
        return text.parse().ok().filter(|number: &f64| number.is_finite()).map(Value::Float);
    }
    text.parse().map(Value::Integer).or_else(|_| text.parse().map(Value::Unsigned)).ok()
}
