//! Takes the damaged lines of a file from its other instances in the cluster.

use sbc_proto::admin::v1 as pb;

use crate::damage::{has_damage, has_same_records, mend};
use crate::files::FileId;
use crate::plan::instances;
use crate::survey::Survey;

/// The most files that are read for one damaged part.
const SOURCES_MAX: usize = 8;

/// Mends `text` as far as possible. The node `holder` has it at `offset` of the file `id`.
pub(crate) async fn mended(
    survey: &Survey,
    id: FileId,
    holder: usize,
    offset: u64,
    mut text: Vec<u8>,
) -> Vec<u8> {
    for (source, node) in sources(survey, id, holder) {
        let request = pb::ReadCdrFileRequest { id: source.wire(), offset, filter: None };
        let Ok(other) = survey.read(node, request).await else { continue };
        // Parsing megabytes would delay the other tasks of the runtime.
        let before = text.clone();
        let attempt = tokio::task::spawn_blocking(move || {
            let is_same_file = source == id || has_same_records(&before, &other.data);
            let after = is_same_file.then(|| mend(&before, &other.data))?;
            Some((!has_damage(&after), after))
        });
        if let Ok(Some((is_sound, after))) = attempt.await {
            text = after;
            if is_sound {
                break;
            }
        }
    }
    text
}

/// The files that may have the same bytes, each with its node, the most likely first. Damage can
/// separate the ids of a file and its copy: the first sound CDR gives a file its id, and a copy whose
/// end differs is set aside.
fn sources(survey: &Survey, id: FileId, holder: usize) -> Vec<(FileId, usize)> {
    let mut sources = Vec::new();
    for (other, instances) in instances(&survey.lists) {
        if other.origin == id.origin {
            sources.extend(instances.iter().map(|instance| (other, instance.node)));
        }
    }
    sources.retain(|source| *source != (id, holder));
    sources.sort_by_key(|(other, _)| (*other != id, other.first_ms.abs_diff(id.first_ms)));
    sources.truncate(SOURCES_MAX);
    sources
}
