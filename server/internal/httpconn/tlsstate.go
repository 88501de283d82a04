package httpconn

import (
	"crypto/tls"
	"net/http"
)

// TLSState returns the TLS state of a request's connection, or nil without TLS. Request.TLS is not set, because TLS ends
// below net/http.
func TLSState(r *http.Request) *tls.ConnectionState {
	if c, ok := r.Context().Value(connKey{}).(*headConn); ok {
		if secure, ok := c.Conn.(*tls.Conn); ok {
			return new(secure.ConnectionState())
		}
	}
	return r.TLS
}
