//! Writes CDRs into a table of MySQL by the names of its columns.
//!
//! MySQL has no `ON CONFLICT DO NOTHING`. `INSERT IGNORE` also cuts values off and drops rows that
//! break a constraint, and `ON DUPLICATE KEY UPDATE` needs the right to change old records. So a
//! batch is a plain `INSERT`, and after a duplicate its records go one by one.

use anyhow::bail;
use mysql_async::Value;
use sbc_files::time::Utc;
use serde_json::{Map, Value as Json};

use super::error::Refusal;
use super::pool::Lease;
use super::row::Row;
use crate::records::json_array;

/// The field that identifies a CDR.
const CALL: &str = "call";
/// Has a row if a failed statement leaves nothing behind in the table.
const HAS_TRANSACTIONS: &str = "\
    SELECT 1 FROM information_schema.tables WHERE table_schema = COALESCE(?, DATABASE()) \
    AND table_name = ? AND engine = 'InnoDB'";

type Record = Map<String, Json>;

/// A column that is named like a field of the records.
struct Column {
    /// In lower case.
    name: String,
    /// The name of its type, without a length.
    kind: String,
    takes_null: bool,
}

struct Table {
    /// The name in SQL.
    name: String,
    columns: Vec<Column>,
}

/// Inserts the records that the table does not have. After an error, `records` has lost those that
/// are known to have arrived.
pub(super) async fn insert(
    lease: &mut Lease,
    name: &str,
    records: &mut Vec<String>,
) -> anyhow::Result<()> {
    let parsed: Vec<Record> = serde_json::from_str(&json_array(records))?;
    // The table may have changed since the last batch.
    let table = Table::describe(lease, name, &parsed).await?;
    if parsed.len() > 1 && has_transactions(lease, name).await? {
        match table.insert(lease, &parsed).await {
            Err(error) if is_duplicate(&error) => {}
            result => return result,
        }
    }
    for record in &parsed {
        if let Err(error) = table.insert(lease, std::slice::from_ref(record)).await {
            let is_repeated = is_duplicate(&error) && table.may_have(lease, record).await?;
            if !is_repeated {
                return Err(error);
            }
        }
        records.remove(0);
    }
    Ok(())
}

fn is_duplicate(error: &anyhow::Error) -> bool {
    Refusal::of(error).is_some_and(Refusal::is_duplicate)
}

async fn has_transactions(lease: &mut Lease, name: &str) -> anyhow::Result<bool> {
    let names = match name.split_once('.') {
        Some((database, table)) => vec![Value::from(database), Value::from(table)],
        None => vec![Value::NULL, Value::from(name)],
    };
    Ok(!lease.run(HAS_TRANSACTIONS, names, 1).await?.is_empty())
}

pub(super) fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

impl Table {
    async fn describe(lease: &mut Lease, table: &str, records: &[Record]) -> anyhow::Result<Table> {
        let name = table.split('.').map(quote).collect::<Vec<_>>().join(".");
        let mut columns = Vec::new();
        for row in lease.run_text(&format!("SHOW COLUMNS FROM {name}")).await? {
            columns.extend(Column::writable(&row)?);
        }
        columns.retain(|column| records.iter().any(|record| record.contains_key(&column.name)));
        if columns.is_empty() {
            bail!("the table {table} has no column with the name of a CDR field");
        }
        Ok(Table { name, columns })
    }

    async fn insert(&self, lease: &mut Lease, records: &[Record]) -> anyhow::Result<()> {
        let (statement, values) = self.statement(records);
        lease.run(&statement, values, 0).await?;
        Ok(())
    }

    fn statement(&self, records: &[Record]) -> (String, Vec<Value>) {
        let (mut rows, mut values) = (Vec::new(), Vec::new());
        for record in records {
            let mut placeholders = Vec::new();
            for column in &self.columns {
                let value = column.value(record.get(&column.name).unwrap_or(&Json::Null));
                // A default stands in for `null` where the column does not take `null`.
                if value == Value::NULL && !column.takes_null {
                    placeholders.push("DEFAULT");
                } else {
                    placeholders.push("?");
                    values.push(value);
                }
            }
            rows.push(format!("({})", placeholders.join(", ")));
        }
        let names: Vec<String> = self.columns.iter().map(|column| quote(&column.name)).collect();
        let (names, rows) = (names.join(", "), rows.join(", "));
        (format!("INSERT INTO {} ({names}) VALUES {rows}", self.name), values)
    }

    /// Whether a duplicate key can mean that the table has this very call. It can also come from a
    /// trigger, or from another call that the key's collation or length does not tell apart.
    async fn may_have(&self, lease: &mut Lease, record: &Record) -> anyhow::Result<bool> {
        let has_column = self.columns.iter().any(|column| column.name == CALL);
        let (true, Some(Json::String(call))) = (has_column, record.get(CALL)) else {
            return Ok(true);
        };
        let query = format!("SELECT `{CALL}` FROM {} WHERE `{CALL}` = ?", self.name);
        let rows = match lease.run(&query, vec![Value::from(&**call)], usize::MAX).await {
            // A user who may only insert has to take the server's word.
            Err(error) if Refusal::of(&error).is_some_and(Refusal::is_denied) => return Ok(true),
            rows => rows?,
        };
        Ok(rows.iter().any(|row| matches!(row.text(0), Ok(Some(stored)) if stored == *call)))
    }
}

impl Column {
    /// Reads a row of `SHOW COLUMNS`; `None` if the server computes the column.
    fn writable(row: &Row) -> anyhow::Result<Option<Column>> {
        let text = |at| row.text(at).map(|text| text.unwrap_or_default().to_ascii_lowercase());
        let extra = text(5)?;
        if ["virtual", "stored", "persistent"].iter().any(|word| extra.contains(word)) {
            return Ok(None);
        }
        let kind = text(1)?.chars().take_while(char::is_ascii_alphabetic).collect();
        Ok(Some(Column { name: text(0)?, kind, takes_null: text(2)? == "yes" }))
    }

    fn value(&self, field: &Json) -> Value {
        match (field, &*self.kind) {
            (Json::Null, _) => Value::NULL,
            (_, "json") => field.to_string().into(),
            (
                Json::Bool(truth),
                "bit" | "tinyint" | "smallint" | "mediumint" | "int" | "bigint",
            ) => Value::Int(i64::from(*truth)),
            // MySQL does not read the `Z` of RFC 3339. The session's time zone is UTC.
            (Json::String(time), "datetime" | "timestamp") if Utc::parse(time).is_some() => {
                time.replace('T', " ").trim_end_matches('Z').into()
            }
            (Json::String(time), "date") if Utc::parse(time).is_some() => {
                time.split_once('T').map_or(&**time, |(day, _)| day).into()
            }
            (Json::String(text), _) => Value::from(&**text),
            (Json::Bool(_) | Json::Number(_) | Json::Array(_) | Json::Object(_), _) => {
                field.to_string().into()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_bound_in_the_forms_of_their_columns() {
        let columns = [
            ("from", "varchar", true),
            ("started", "datetime", true),
            ("protected", "tinyint", true),
            ("a", "longtext", true),
            ("route", "varchar", false),
            ("user", "varchar", true),
        ];
        let columns = columns.map(|(name, kind, takes_null)| Column {
            name: name.to_owned(),
            kind: kind.to_owned(),
            takes_null,
        });
        let table = Table { name: quote("calls"), columns: columns.into() };
        let record = r#"{"from":"');--","started":"2026-01-31T01:02:03.456Z","protected":true,
            "a":{"trunk":"pbx"},"route":null}"#;
        let (statement, values) = table.statement(&[serde_json::from_str(record).unwrap()]);
        assert_eq!(
            statement,
            "INSERT INTO `calls` (`from`, `started`, `protected`, `a`, `route`, `user`) \
             VALUES (?, ?, ?, ?, DEFAULT, ?)"
        );
        let (from, started) = ("');--".into(), "2026-01-31 01:02:03.456".into());
        assert_eq!(
            values,
            [from, started, Value::Int(1), r#"{"trunk":"pbx"}"#.into(), Value::NULL]
        );
    }
}
