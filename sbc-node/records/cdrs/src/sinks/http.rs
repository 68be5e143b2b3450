//! Delivers CDRs by HTTP, as a JSON array in a POST.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sbc_http::{Endpoint, HttpResponse, Service};
use sbc_record::CallRecord;
use sbc_sql::json_array;

use super::target::{Fault, Opening, Target, TargetConfig};

/// Bytes of an answer that go into alarms and logs.
const EXCERPT: usize = 160;

impl TargetConfig for Endpoint {
    fn open(&self, opening: Opening<'_>) -> anyhow::Result<Arc<dyn Target>> {
        Ok(Arc::new(Http { service: Service::new(self)?, sink: opening.sink.to_owned() }))
    }
}

struct Http {
    service: Service,
    sink: String,
}

impl Target for Http {
    fn deliver<'a>(&'a self, records: &'a mut Vec<String>) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            let body = json_array(records).into_bytes();
            let answer = self.service.deliver(&key(&self.sink, records), body).await;
            let answer = answer.map_err(|error| Fault::Away(format!("{error:#}")))?;
            match answer.status {
                200..=299 => records.clear(),
                409 => return Err(Fault::Known),
                400 | 413 | 422 => return Err(Fault::Refused(shown(&answer))),
                // A service may answer 500 because of a single bad record.
                500 => return Err(Fault::Unsure(shown(&answer))),
                _ => return Err(Fault::Away(shown(&answer))),
            }
            Ok(())
        })
    }
}

/// The status of an answer and the beginning of its text.
fn shown(answer: &HttpResponse) -> String {
    let text = String::from_utf8_lossy(answer.body.get(..EXCERPT).unwrap_or(&answer.body));
    let text: Vec<&str> = text.split(|c: char| c.is_whitespace() || c.is_control()).collect();
    let text = text.join(" ");
    match text.trim() {
        "" => format!("answered {}", answer.status),
        text => format!("answered {}: {text}", answer.status),
    }
}

/// The key of a batch: records that are sent again have the same key.
fn key(sink: &str, records: &[String]) -> String {
    let call = |record: Option<&String>| {
        let record = record.and_then(|text| CallRecord::parse(text));
        record.unwrap_or_default().call
    };
    format!("{sink}-{}-{}-{}", call(records.first()), call(records.last()), records.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_shown_as_one_short_line() {
        let answer = |status, body: &[u8]| HttpResponse {
            status,
            headers: Default::default(),
            body: body.into(),
        };
        let refusal = answer(422, b"{\n\"error\": \"no price\"\n}\r\n");
        assert_eq!(shown(&refusal), "answered 422: { \"error\": \"no price\" }");
        assert_eq!(shown(&answer(500, b"")), "answered 500");
    }
}
