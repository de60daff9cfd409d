//! Reads a request's fields, and checks them against its route.

use serde_json::{Map, Value};

use super::problem::Problem;
use super::route::{Field, Kind, Route};

/// The checked fields of a request in the route's order, each with its values. A switch that is on has no values.
#[derive(Debug)]
pub struct Input(pub Vec<(&'static Field, Vec<String>)>);

impl Input {
    /// Reads the body or the query string, whichever the route's method uses.
    pub fn read(route: &Route, query: Vec<(String, String)>, body: &[u8]) -> Result<Self, Problem> {
        let body =
            forebay_program::input::text(body).map_err(|error| Problem::invalid(format!("the body: {error}")))?;
        let body = body.trim_ascii();
        let method = route.method.name();
        let mut given: Map<String, Value> = match route.method.has_body() {
            true if !query.is_empty() => {
                return Err(Problem::invalid(format!(
                    "{method} takes no query string: send a JSON object as the body"
                )));
            }
            true if body.is_empty() => Map::new(),
            true => serde_json::from_str(body).map_err(|error| {
                let (line, column) = (error.line(), error.column());
                Problem::invalid(format!("the body is not a JSON object: see line {line}, column {column}"))
            })?,
            false if body.is_empty() => Map::new(),
            false => return Err(Problem::invalid(format!("{method} takes no body: use the query string"))),
        };
        for (name, value) in query {
            let is_switch = route.fields().any(|field| field.name == name && field.kind == Kind::Switch);
            let value = value.parse().ok().filter(|_| is_switch).map_or(Value::String(value), Value::Bool);
            if given.insert(name.clone(), value).is_some() {
                return Err(Problem::invalid(format!("field {name:?} is given twice")));
            }
        }
        if let Some(name) = given.keys().find(|name| route.fields().all(|field| field.name != name.as_str())) {
            let known: Vec<_> = route.fields().map(|field| field.name).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(Problem::invalid(format!("unknown field {name:?}; this route takes: {known}")));
        }
        let mut fields = Vec::new();
        for field in route.fields() {
            match given.get(field.name) {
                None | Some(Value::Null) if field.is_required => {
                    return Err(Problem::invalid(format!("field '{}' is missing: {}", field.name, field.about)));
                }
                None | Some(Value::Null) => {}
                Some(Value::Bool(false)) if field.kind == Kind::Switch => {}
                Some(value) => fields.push((field, values(field, value)?)),
            }
        }
        Ok(Self(fields))
    }

    /// Returns the value of a text field.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(field, _)| field.name == name)?.1.first().map(String::as_str)
    }

    /// Returns the value of a field that must be a whole number.
    pub fn number(&self, name: &str) -> Result<Option<u64>, Problem> {
        let number = self.text(name).map(str::parse).transpose();
        number.map_err(|_| Problem::invalid(format!("field '{name}' must be a whole number")))
    }
}

fn values(field: &Field, value: &Value) -> Result<Vec<String>, Problem> {
    let text = |value: &Value| value.as_str().filter(|text| !text.contains('\0')).map(str::to_owned);
    let (values, wanted) = match (field.kind, value) {
        (Kind::Switch, _) => (value.as_bool().map(|_| Vec::new()), "true or false"),
        (Kind::List, _) => {
            (value.as_array().and_then(|all| all.iter().map(text).collect()), "an array of strings without NUL")
        }
        (Kind::Text, Value::Number(number)) if number.is_u64() => (Some(vec![number.to_string()]), ""),
        (Kind::Choice, Value::Bool(chosen)) => (Some(vec![chosen.to_string()]), ""),
        (Kind::Choice, _) => (text(value).map(|one| vec![one]), "true or false"),
        (Kind::Text | Kind::File, _) => (text(value).map(|one| vec![one]), "a string without NUL"),
    };
    values.ok_or_else(|| Problem::invalid(format!("field '{}' must be {wanted}", field.name)))
}
