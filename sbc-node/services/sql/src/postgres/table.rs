//! Writes CDRs into a table of PostgreSQL by the names of its columns.

use std::collections::{BTreeSet, HashMap};

use anyhow::bail;
use serde::de::IgnoredAny;

use super::client::Client;
use super::text::Row;
use crate::records::json_array;

/// The columns of a table that may be written. A default stands in for `null` where the column does
/// not take `null`.
const COLUMNS: &str = "\
    SELECT a.attname::text, quote_ident(a.attname)::text, \
        CASE WHEN a.attnotnull THEN pg_get_expr(d.adbin, d.adrelid) END::text \
    FROM pg_attribute a LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum \
    WHERE a.attrelid = $1::regclass AND a.attnum > 0 AND NOT a.attisdropped \
        AND a.attgenerated = '' AND a.attidentity <> 'a'";

/// Inserts the records that the table does not have. Columns that are not fields of the records
/// keep their defaults.
pub(super) async fn insert(
    database: &Client,
    table: &str,
    records: &[String],
) -> anyhow::Result<()> {
    let mut fields = BTreeSet::new();
    for record in records {
        let record: HashMap<String, IgnoredAny> = serde_json::from_str(record)?;
        fields.extend(record.into_keys());
    }
    let (mut names, mut values) = (Vec::new(), Vec::new());
    // The table may have changed since the last batch.
    for Row(row) in database.rows(COLUMNS, &[table], usize::MAX).await? {
        let (field, name): (String, String) = (row.try_get(0)?, row.try_get(1)?);
        if !fields.contains(&field) {
            continue;
        }
        values.push(match row.try_get::<_, Option<String>>(2)? {
            Some(default) => format!("COALESCE(r.{name}, {default})"),
            None => format!("r.{name}"),
        });
        names.push(name);
    }
    if names.is_empty() {
        bail!("the table {table} has no column with the name of a CDR field");
    }
    let statement = format!(
        "INSERT INTO {table} ({}) SELECT {} FROM jsonb_populate_recordset(NULL::{table}, $1::jsonb) r \
         ON CONFLICT DO NOTHING",
        names.join(", "),
        values.join(", ")
    );
    database.execute(&statement, &[&json_array(records)]).await
}
