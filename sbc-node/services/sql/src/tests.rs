//! Servers whose answers would end the process or fill its memory.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::{Database, DatabaseConfig, reason};

/// The error of a query to a server with this script.
async fn failure<F>(scheme: &str, script: impl FnOnce(TcpStream) -> F + Send + 'static) -> String
where
    F: Future<Output = std::io::Result<()>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("{scheme}://sbc@{}/sbc", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await?;
        script(stream).await
    });
    let database = Database::new(&DatabaseConfig::new(&address, None)).unwrap();
    reason(&database.row("select 1", &[]).await.err().unwrap())
}

fn message(tag: u8, body: &[u8]) -> Vec<u8> {
    [&[tag][..], &u32::try_from(body.len() + 4).unwrap().to_be_bytes(), body].concat()
}

/// Takes the login, and gives an answer to each request of the driver, which arrives in one piece.
async fn postgres(mut stream: TcpStream, answer: impl Fn(&[u8]) -> Vec<u8>) -> std::io::Result<()> {
    let mut request = vec![0; 4_096];
    let mut next = [message(b'R', &[0; 4]), message(b'Z', b"I")].concat();
    while let length @ 1.. = stream.read(&mut request).await? {
        if next.is_empty() {
            next = answer(&request[..length]);
        }
        stream.write_all(&std::mem::take(&mut next)).await?;
    }
    Ok(())
}

/// A `RowDescription` of columns with these types.
fn columns(types: &[u32]) -> Vec<u8> {
    let column = |oid: &u32| [&b"c\0"[..], &[0; 6], &oid.to_be_bytes(), &[0; 8]].concat();
    let count = u16::try_from(types.len()).unwrap().to_be_bytes();
    message(b'T', &[count.to_vec(), types.iter().flat_map(column).collect()].concat())
}

#[tokio::test]
async fn a_message_of_postgresql_is_not_read_beyond_the_bound() {
    let endless = |_: &[u8]| [b"T\x7f\xff\xff\xff".to_vec(), vec![0; 17 << 20]].concat();
    let error = failure("postgres", move |stream| postgres(stream, endless)).await;
    assert_eq!(error, "the answer has more than 16777216 bytes");
}

#[tokio::test]
async fn a_type_of_postgresql_that_contains_itself_does_not_overflow_the_stack() {
    const DOMAIN: u32 = 99_999;
    let answer = |request: &[u8]| {
        let parts = match (request[0], request[5]) {
            // The query, which has no name.
            (b'P', 0) => vec![message(b'1', b""), columns(&[DOMAIN])],
            (b'P', _) => {
                let about_type = columns(&[25, 18, 26, 26, 26, 25, 26]);
                vec![message(b'1', b""), message(b't', &[0, 1, 0, 0, 0, 26]), about_type]
            }
            _ => {
                let (none, base) = (&[0; 4][..], &DOMAIN.to_be_bytes()[..]);
                let value =
                    |own: &[u8]| [&[0, 0, 0, u8::try_from(own.len()).unwrap()], own].concat();
                let values = [&b"a"[..], b"d", none, none, base, b"a", none].map(value).concat();
                vec![message(b'2', b""), message(b'D', &[&[0, 7], &values[..]].concat())]
            }
        };
        [parts.concat(), message(b'Z', b"I")].concat()
    };
    let error = failure("postgres", move |stream| postgres(stream, answer)).await;
    assert_eq!(error, "the answers lead to further requests without end");
}

/// Takes the login, and answers the first statement with these packets.
async fn mysql(mut stream: TcpStream, answer: Vec<Vec<u8>>) -> std::io::Result<()> {
    let packet = |number: u8, payload: &[u8]| {
        [&payload.len().to_le_bytes()[..3], &[number], payload].concat()
    };
    let greeting =
        [&b"\x0a8.0.0\0\x01\0\0\0abcdefgh\0\x01\xa2\x2d\x02\0\0\0\0"[..], &[0; 23]].concat();
    let answer = (1..).zip(&answer).map(|(number, payload)| packet(number, payload));
    let answer = answer.collect::<Vec<_>>().concat();
    for bytes in [packet(0, &greeting), packet(2, b"\0\0\0\x02\0\0\0"), answer] {
        stream.write_all(&bytes).await?;
        let length = stream.read_u32_le().await? & 0xff_ffff;
        stream.read_exact(&mut vec![0; length as usize]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_columns_of_mysql_are_bounded_in_number_and_size() {
    let more_results = b"\0\0\0\x0a\0\0\0".to_vec();
    let absurd = b"\xfe\0\0\0\0\0\0\x10\0".to_vec();
    let large = [vec![b"\xfc\xff\xff".to_vec()], vec![vec![3; 6 << 20]; 3]].concat();
    for (answer, cause) in [
        (vec![absurd.clone()], "absurd number of columns"),
        (vec![more_results, absurd], "absurd number of columns"),
        (vec![b"\xfd\xff\xff\xff".to_vec()], "absurd number of columns"),
        (large, "the answer has more than 16777216 bytes"),
    ] {
        let error = failure("mysql", |stream| mysql(stream, answer)).await;
        assert!(error.contains(cause), "{error}");
    }
}
