//! `repl::tls` as released in 64f7c26. This file never changes: see [`super`].

use std::error::Error;
use std::fmt::Debug;
use std::io;
use std::path::PathBuf;

use repl::tls::{
    AcceptError, Acceptor, Mutual, MutualFiles, MutualTls, MutualTlsFiles, PeerCertificate, Stream, TlsError, TlsFault,
    expires, is_of_tls, is_tls_error,
};
use tokio::net::TcpStream;

const _: fn(&[u8]) -> Option<jiff::Timestamp> = expires;
const _: fn(&io::Error) -> bool = is_of_tls;
const _: fn(&io::Error) -> bool = is_tls_error;

variants! { AcceptError { Plain(TcpStream), Handshake(io::Error) } }
implements! { AcceptError: Send + Sync + Error + From<io::Error> }

implements! { Acceptor: Send + Sync + Debug + Clone }
const _: fn(PathBuf, PathBuf) -> Result<Acceptor, TlsError> = Acceptor::new;
const _: fn(&Acceptor) = Acceptor::reload;
const _: fn(&Acceptor) -> jiff::Timestamp = Acceptor::expires;
fn acceptor_accept(
    it: &Acceptor,
    socket: TcpStream,
) -> impl Future<Output = Result<tokio_rustls::server::TlsStream<TcpStream>, AcceptError>> + Send {
    Acceptor::accept(it, socket)
}

implements! { MutualTls: Send + Sync + Debug + Clone }
const _: fn(MutualTlsFiles, String) -> Result<MutualTls, TlsError> = MutualTls::new;
const _: fn(&MutualTls) = MutualTls::reload;
const _: fn(&MutualTls) -> jiff::Timestamp = MutualTls::expires;
fn mutual_tls_connect(
    it: &MutualTls,
    socket: TcpStream,
    host: &str,
) -> impl Future<Output = io::Result<Stream>> + Send {
    MutualTls::connect(it, socket, host)
}
fn mutual_tls_accept(
    it: &MutualTls,
    socket: TcpStream,
) -> impl Future<Output = Result<(Stream, PeerCertificate), (io::Error, TcpStream)>> + Send {
    MutualTls::accept(it, socket)
}

fields! { MutualTlsFiles { certificate: PathBuf, key: PathBuf, authority: PathBuf } }
implements! { MutualTlsFiles: Send + Sync + Debug + Clone }

implements! { PeerCertificate: Send + Sync + Debug + Clone }
const _: fn(&PeerCertificate, &str) -> bool = PeerCertificate::is_for;

variants! { TlsError {
    Unreadable { path: PathBuf, source: io::Error }, TooLarge { path: PathBuf }, NoCertificate { path: PathBuf },
    NoKey { path: PathBuf }, Mismatch { certificate: PathBuf, key: PathBuf },
    Expired { path: PathBuf, at: jiff::Timestamp }, NotYetValid { path: PathBuf, from: jiff::Timestamp },
    NotBelieved { path: PathBuf, authority: PathBuf, host: String, source: Box<rustls::Error> }, Host { host: String },
    Unusable { path: PathBuf, source: rustls::Error },
} }
implements! { TlsError: Send + Sync + Error }

variants! { TlsFault { Plain, Authority, Expired, Untrusted } }
implements! { TlsFault: Send + Sync + Debug + Copy + Eq }
const _: fn(&(dyn Error + 'static)) -> Option<TlsFault> = TlsFault::of;

same! { Mutual = MutualTls }
same! { MutualFiles = MutualTlsFiles }
same! { Stream = tokio_rustls::TlsStream<TcpStream> }
