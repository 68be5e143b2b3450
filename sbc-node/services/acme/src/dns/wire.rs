//! Messages to one name server: queries that no cache may answer, and signed updates.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode, update_message};
use hickory_proto::rr::rdata::{TXT, tsig};
use hickory_proto::rr::{Name, RData, Record, RecordType, TSigner};
use sbc_files::time::unix_ms;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::Change;
use crate::config::{TsigAlgorithm, UpdateConfig, decode_key};

const UDP_WITHIN: Duration = Duration::from_secs(2);
const TCP_WITHIN: Duration = Duration::from_secs(5);
/// Short, so that the authority's resolver has forgotten a value before the next attempt.
const TTL_S: u32 = 10;
/// The difference of the clocks that a signature allows (RFC 8945 §10).
const FUDGE_S: u16 = 300;

/// Asks a server for its own records.
pub(super) async fn ask(server: SocketAddr, name: &Name, kind: RecordType) -> io::Result<Message> {
    let mut question = Message::query();
    question.add_query(Query::query(name.clone(), kind));
    let bytes = question.to_vec().map_err(io::Error::other)?;
    let mut answer = parse(&timeout(UDP_WITHIN, by_udp(server, &bytes)).await??, &question)?;
    if answer.metadata.truncation {
        answer = parse(&timeout(TCP_WITHIN, by_tcp(server, &bytes)).await??, &question)?;
    }
    match answer.metadata.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(answer),
        code => Err(io::Error::other(format!("it answers {code}"))),
    }
}

/// Adds or deletes one value, and leaves the other values of the name (RFC 2136 §2.5).
pub(super) async fn update(
    config: &UpdateConfig,
    server: SocketAddr,
    zone: &Name,
    (name, value): (&Name, &str),
    change: Change,
) -> io::Result<()> {
    let data = RData::TXT(TXT::try_new([value.as_bytes()].into_iter()).map_err(io::Error::other)?);
    let records = Record::from_rdata(name.clone(), TTL_S, data).into();
    let mut request = match change {
        Change::Present => update_message::append(records, zone.clone(), false, false),
        Change::Remove => update_message::delete_by_rdata(records, zone.clone(), false),
    };
    let verifier = request.finalize(&signer(config)?, unix_ms() / 1_000);
    let verifier = verifier.map_err(io::Error::other)?;
    let bytes = request.to_vec().map_err(io::Error::other)?;
    let bytes = timeout(TCP_WITHIN, by_tcp(server, &bytes)).await??;
    let answer = parse(&bytes, &request)?;
    let code = answer.metadata.response_code;
    if code != ResponseCode::NoError {
        let cause = answer.signature().and_then(|signature| signature.data.error);
        let cause = cause.map(|cause| format!(" (TSIG: {cause:?})")).unwrap_or_default();
        return Err(io::Error::other(format!("it answers {code}{cause}")));
    }
    if let Some(mut verifier) = verifier {
        verifier.verify(&bytes).map_err(io::Error::other)?;
    }
    Ok(())
}

fn signer(config: &UpdateConfig) -> io::Result<TSigner> {
    let algorithm = match config.algorithm {
        TsigAlgorithm::HmacSha256 => tsig::TsigAlgorithm::HmacSha256,
        TsigAlgorithm::HmacSha384 => tsig::TsigAlgorithm::HmacSha384,
        TsigAlgorithm::HmacSha512 => tsig::TsigAlgorithm::HmacSha512,
    };
    let key = decode_key(config.secret.expose()).unwrap_or_default();
    let name = Name::from_ascii(&config.key_name).map_err(io::Error::other)?;
    TSigner::new(key, algorithm, name, FUDGE_S).map_err(io::Error::other)
}

fn parse(bytes: &[u8], request: &Message) -> io::Result<Message> {
    let answer = Message::from_vec(bytes).map_err(io::Error::other)?;
    if answer.metadata.id != request.metadata.id {
        return Err(io::Error::other("it answers another request"));
    }
    Ok(answer)
}

async fn by_udp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(request).await?;
    let mut answer = vec![0; 4_096];
    let length = socket.recv(&mut answer).await?;
    answer.truncate(length);
    Ok(answer)
}

async fn by_tcp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(request.len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&length.to_be_bytes()[..], request].concat()).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}
