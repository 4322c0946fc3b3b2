//! The grammar of statements. An unsupported statement is a syntax error, so no part of its query runs.

use jiff::tz::{TimeZone, TimeZoneDatabase};

use super::ast::{
    Expr, Fill, MeasurementSource, NameFilter, Operator, Page, Select, SelectField, Show, ShowSubject, Source,
    Statement, Zone,
};
use super::lexer::Token;
use super::parser::{Parameters, Parser};
use super::unsupported::{FLUX_REFUSAL, refusal};
use crate::policy::ChangeKind;
use crate::storage::{Direction, Result, bail};
use crate::value::Value;

const MAX_STATEMENTS: usize = 1_000;

pub(crate) fn parse_statements(text: &str, parameters: &Parameters) -> Result<Vec<Statement>> {
    let mut parser = Parser::new(text, parameters);
    let mut statements = Vec::new();
    while parser.token != Token::End {
        if parser.accept(";") {
            continue;
        }
        if statements.len() == MAX_STATEMENTS {
            bail!("the query has more than {MAX_STATEMENTS} statements; split it");
        }
        statements.push(parser.statement()?);
        if parser.token != Token::End {
            parser.expect(";")?;
        }
    }
    Ok(statements)
}

impl Parser<'_> {
    fn statement(&mut self) -> Result<Statement> {
        match self.token {
            Token::Keyword("SELECT") => self.select().map(Statement::Select),
            Token::Keyword("SHOW") => self.show(),
            Token::Keyword(
                "CREATE" | "ALTER" | "DROP" | "DELETE" | "EXPLAIN" | "GRANT" | "REVOKE" | "SET" | "KILL",
            ) => self.change(),
            _ => {
                let error = self.unexpected("SELECT, SHOW, CREATE, ALTER, DROP");
                if self.accept("FROM") && self.is_at("(") {
                    bail!("{FLUX_REFUSAL}");
                }
                Err(error)
            }
        }
    }

    /// Reads the keywords that name a statement.
    fn statement_name(&mut self) -> Vec<&'static str> {
        const MAX_WORDS: usize = 5;
        const CLAUSES: [&str; 9] = ["ON", "FROM", "FOR", "WITH", "WHERE", "ORDER", "LIMIT", "OFFSET", "SLIMIT"];
        let mut words = Vec::new();
        while let Token::Keyword(word) = self.token
            && !CLAUSES.contains(&word)
            && words.len() < MAX_WORDS
            // What follows these is a name, even if it looks like a keyword.
            && !matches!(words.last(), Some(&("DATABASE" | "POLICY")))
        {
            words.push(word);
            self.advance();
        }
        words
    }

    fn change(&mut self) -> Result<Statement> {
        let words = self.statement_name();
        let change = match words[..] {
            ["CREATE", "DATABASE"] => self.create_database(),
            ["CREATE", "RETENTION", "POLICY"] => self.change_policy(ChangeKind::CreatePolicy),
            ["ALTER", "RETENTION", "POLICY"] => self.change_policy(ChangeKind::AlterPolicy),
            ["DROP", "RETENTION", "POLICY"] => self.change_policy(ChangeKind::DropPolicy),
            _ => Err(refusal(&words)),
        };
        change.map(Statement::Change)
    }

    fn show(&mut self) -> Result<Statement> {
        let words = self.statement_name();
        match words[1..] {
            [] => return Err(self.unexpected("DATABASES, FIELD, MEASUREMENTS, RETENTION, SERIES, TAG")),
            ["DATABASES"] => return Ok(Statement::ShowDatabases),
            _ => {}
        }
        let database = if self.accept("ON") { self.identifier()? } else { String::new() };
        let has_from = matches!(words[1], "SERIES" | "FIELD" | "TAG") && self.accept("FROM");
        let mut sources = if has_from { self.list(Self::measurement)? } else { Vec::new() };
        let subject = match words[1..] {
            ["RETENTION", "POLICIES"] => ShowSubject::RetentionPolicies,
            ["MEASUREMENTS"] => {
                sources.extend(self.with_measurement()?);
                ShowSubject::Measurements
            }
            ["SERIES"] => ShowSubject::Series,
            ["FIELD", "KEYS"] => ShowSubject::FieldKeys,
            ["TAG", "KEYS"] => ShowSubject::TagKeys,
            ["TAG", "VALUES"] => self.with_key()?,
            _ => return Err(refusal(&words)),
        };
        let mut show = Show { subject, database, sources, condition: None, rows: Page::ALL };
        if !matches!(show.subject, ShowSubject::RetentionPolicies) {
            if !matches!(show.subject, ShowSubject::FieldKeys) {
                show.condition = self.condition()?;
            }
            // Lists have no time to order by, but InfluxDB accepts the clause.
            self.order()?;
            show.rows = self.page("LIMIT", "OFFSET")?;
        }
        Ok(Statement::Show(Box::new(show)))
    }

    fn with_measurement(&mut self) -> Result<Option<MeasurementSource>> {
        if !self.accept("WITH") {
            return Ok(None);
        }
        self.expect("MEASUREMENT")?;
        if !self.accept("=") && !self.accept("=~") {
            return Err(self.unexpected("=, =~"));
        }
        self.measurement().map(Some)
    }

    fn with_key(&mut self) -> Result<ShowSubject> {
        self.expect("WITH")?;
        self.expect("KEY")?;
        let is_negated = matches!(self.token, Token::Operator(Operator::NotEqual | Operator::NotMatches));
        let keys = if self.accept("IN") {
            NameFilter::OneOf(self.parenthesized(|parser| parser.list(Self::identifier))?)
        } else if self.accept("=") || self.accept("!=") || self.accept("<>") {
            NameFilter::OneOf(vec![self.identifier()?])
        } else if self.accept("=~") || self.accept("!~") {
            NameFilter::Matching(self.regex()?)
        } else {
            return Err(self.unexpected("IN, =, =~"));
        };
        Ok(ShowSubject::TagValues { keys, is_negated })
    }

    fn select(&mut self) -> Result<Box<Select>> {
        self.expect("SELECT")?;
        let fields = self.list(Self::field)?;
        if self.is_at("INTO") {
            return Err(refusal(&["SELECT", "INTO"]));
        }
        self.expect("FROM")?;
        Ok(Box::new(Select {
            fields,
            sources: self.list(Self::source)?,
            condition: self.condition()?,
            dimensions: self.dimensions()?,
            fill: self.fill()?,
            direction: self.order()?,
            rows: self.page("LIMIT", "OFFSET")?,
            series: self.page("SLIMIT", "SOFFSET")?,
            zone: self.zone()?,
        }))
    }

    fn field(&mut self) -> Result<SelectField> {
        let expr = self.expression()?;
        let is_condition = |expr: &Expr| expr.operator().is_some_and(|operator| !operator.is_arithmetic());
        if let Some(operator) = expr.find(&is_condition).and_then(Expr::operator) {
            bail!("invalid operator {} in SELECT clause; operator is intended for WHERE clause", operator.symbol());
        }
        let alias = if self.accept("AS") { Some(self.identifier()?) } else { None };
        Ok(SelectField { expr, alias: alias.filter(|alias| !alias.is_empty()) })
    }

    fn source(&mut self) -> Result<Source> {
        if self.is_at("(") {
            self.parenthesized(Self::select).map(Source::Subquery)
        } else {
            self.measurement().map(Source::Measurement)
        }
    }

    /// `[[database.][policy].]name`, where the name may be a regular expression.
    fn measurement(&mut self) -> Result<MeasurementSource> {
        self.count_operand()?;
        let mut qualifiers = Vec::new();
        let names = loop {
            if self.is_at("/") {
                break NameFilter::Matching(self.regex()?);
            }
            let name = if qualifiers.len() == 1 && self.is_at(".") { String::new() } else { self.identifier()? };
            if qualifiers.len() == 2 || !self.accept(".") {
                break NameFilter::OneOf(vec![name]);
            }
            qualifiers.push(name);
        };
        let policy = qualifiers.pop().unwrap_or_default();
        let database = qualifiers.pop().unwrap_or_default();
        Ok(MeasurementSource { database, policy, names })
    }

    fn condition(&mut self) -> Result<Option<Expr>> {
        if self.accept("WHERE") { self.expression().map(Some) } else { Ok(None) }
    }

    fn dimensions(&mut self) -> Result<Vec<Expr>> {
        if !self.accept("GROUP") {
            return Ok(Vec::new());
        }
        self.expect("BY")?;
        self.list(Self::expression)
    }

    fn fill(&mut self) -> Result<Fill> {
        if !self.accept("fill") {
            return Ok(Fill::Null);
        }
        match self.arguments()?.as_slice() {
            [Expr::Name(name, None)] if name == "null" => Ok(Fill::Null),
            [Expr::Name(name, None)] if name == "none" => Ok(Fill::None),
            [Expr::Name(name, None)] if name == "previous" => Ok(Fill::Previous),
            [Expr::Name(name, None)] if name == "linear" => Ok(Fill::Linear),
            [Expr::Literal(number @ (Value::Float(_) | Value::Integer(_)))] => Ok(Fill::Number(number.clone())),
            [_] => bail!("expected number argument in fill()"),
            _ => bail!("fill requires an argument, e.g.: 0, null, none, previous, linear"),
        }
    }

    fn order(&mut self) -> Result<Option<Direction>> {
        if !self.accept("ORDER") {
            return Ok(None);
        }
        self.expect("BY")?;
        if !self.is_at("ASC") && !self.is_at("DESC") && self.identifier()? != "time" {
            bail!("only ORDER BY time supported at this time");
        }
        if self.accept("DESC") {
            return Ok(Some(Direction::Descending));
        }
        self.accept("ASC");
        Ok(Some(Direction::Ascending))
    }

    fn page(&mut self, limit: &str, offset: &str) -> Result<Page> {
        let limit = match self.count_after(limit)? {
            0 => usize::MAX,
            limit => limit,
        };
        Ok(Page { limit, offset: self.count_after(offset)? })
    }

    /// Returns 0 if the keyword is absent.
    pub(super) fn count_after(&mut self, keyword: &str) -> Result<usize> {
        if !self.accept(keyword) {
            return Ok(0);
        }
        let count: u64 = self.token_text().parse().map_err(|_| self.unexpected("integer"))?;
        self.advance();
        Ok(count.try_into().unwrap_or(usize::MAX))
    }

    fn zone(&mut self) -> Result<Option<Zone>> {
        if !self.accept("tz") {
            return Ok(None);
        }
        let arguments = self.arguments()?;
        let [Expr::Literal(Value::String(name))] = arguments.as_slice() else {
            bail!("expected string argument in tz()")
        };
        if name.is_empty() {
            return Ok(Some(Zone::Named(TimeZone::UTC)));
        }
        if &**name == "Local" {
            return Ok(Some(Zone::Local));
        }
        match TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)) {
            Ok(zone) if !zone.is_unknown() => Ok(Some(Zone::Named(zone))),
            _ => bail!("unable to find time zone {name:.64}"),
        }
    }
}
