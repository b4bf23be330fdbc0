//! The application protocols, and the parts of their messages that rules can search.

/// A protocol above TCP or UDP, which its first bytes reveal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the names say it")]
pub enum Application {
    Http,
    Http2,
    Tls,
    Dns,
    Ssh,
    Smtp,
    Ftp,
    Imap,
    Pop3,
    Smb,
    Dcerpc,
    Rdp,
    Sip,
    Dhcp,
    Ntp,
    Snmp,
    Tftp,
    Quic,
}

/// A part of a message. Each has the meaning of Suricata's sticky buffer with this name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the names say it")]
pub enum Buffer {
    DnsQuery,
    TlsSni,
    HttpMethod,
    HttpUri,
    HttpUriRaw,
    HttpProtocol,
    HttpRequestLine,
    HttpResponseLine,
    HttpStatCode,
    HttpStatMsg,
    HttpStart,
    HttpHeader,
    HttpHeaderRaw,
    HttpHeaderNames,
    HttpRequestHeader,
    HttpResponseHeader,
    HttpHost,
    HttpHostRaw,
    HttpUserAgent,
    HttpCookie,
    HttpReferer,
    HttpAccept,
    HttpAcceptEnc,
    HttpAcceptLang,
    HttpConnection,
    HttpContentType,
    HttpContentLen,
    HttpLocation,
    HttpServer,
    HttpRequestBody,
    HttpResponseBody,
    FileData,
    QuicSni,
    QuicVersion,
    Ja3Hash,
    Ja3String,
    Ja3sHash,
    Ja3sString,
    Ja4Hash,
    /// The word of `ssl_state` for a hello.
    #[doc(hidden)]
    TlsState,
    /// The two bytes of the version that a hello prefers.
    #[doc(hidden)]
    TlsVersion,
}
