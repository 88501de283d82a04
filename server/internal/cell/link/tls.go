package link

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"time"
)

// Preamble begins every connection. It is neither a TLS record nor the length of a frame between the nodes of a cluster.
const Preamble = "CELL"

const (
	handshakeTimeout = 3 * time.Second
	// A caller with an unknown key may send frames of strangerBodyMax for strangerTime. That is enough to ask to join.
	strangerBodyMax = 16 << 10
	strangerTime    = 10 * time.Second
)

// Key is the Ed25519 public key of a cell. Connections pin keys, so there is no CA and nothing expires.
type Key [ed25519.PublicKeySize]byte

// Identity is a cell's key pair, which all its nodes share.
type Identity struct {
	Key  Key
	cert tls.Certificate
}

// NewIdentity returns the identity with this Ed25519 seed.
func NewIdentity(seed []byte) (*Identity, error) {
	if len(seed) != ed25519.SeedSize {
		return nil, errors.New("the cell's key has the wrong length")
	}
	private := ed25519.NewKeyFromSeed(seed)
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	der, err := x509.CreateCertificate(nil, template, template, private.Public(), private)
	return &Identity{Key(private.Public().(ed25519.PublicKey)), tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}}, err
}

// config returns a configuration that passes the other end's key to verify. TLS proves that the other end holds the private key.
func (id *Identity) config(verify func(Key) error) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true,
		Certificates: []tls.Certificate{id.cert}, ClientAuth: tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // VerifyConnection checks the key instead of a name and a chain
		VerifyConnection: func(s tls.ConnectionState) error {
			key, ok := s.PeerCertificates[0].PublicKey.(ed25519.PublicKey)
			if !ok {
				return errors.New("the key is not an Ed25519 key")
			}
			return verify(Key(key))
		},
	}
}

// ErrWrongKey means that the node at an address belongs to another cell.
var ErrWrongKey = errors.New("the node has another cell's key")

// Dial connects to a node that must have the given key.
func (id *Identity) Dial(ctx context.Context, address string, want Key) (*Client, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(raw, id.config(func(got Key) error {
		if got != want {
			return ErrWrongKey
		}
		return nil
	}))
	if _, err = io.WriteString(raw, Preamble); err == nil {
		err = conn.HandshakeContext(ctx)
	}
	if err != nil {
		_ = raw.Close()
		return nil, err
	}
	return newClient(conn), nil
}

// Serve handles a connection whose Preamble has been read, until it or ctx ends. accept returns the handler for the caller's key, or nil
// to refuse it. It reports whether the key is known; other callers get little time and memory.
func (id *Identity) Serve(ctx context.Context, raw net.Conn, accept func(Key) (handle Handler, known bool)) {
	defer raw.Close()
	var caller Key
	conn := tls.Server(raw, id.config(func(k Key) error { caller = k; return nil }))
	_ = raw.SetDeadline(time.Now().Add(handshakeTimeout))
	if conn.HandshakeContext(ctx) != nil {
		return
	}
	_ = raw.SetDeadline(time.Time{})
	switch handle, known := accept(caller); {
	case handle == nil:
	case known:
		serve(ctx, conn, BodyMax, handle)
	default:
		ctx, cancel := context.WithTimeout(ctx, strangerTime)
		defer cancel()
		serveOne(ctx, conn, handle)
	}
}

// serveOne handles one small request.
func serveOne(ctx context.Context, conn net.Conn, handle Handler) {
	w := newWire(conn, strangerBodyMax)
	defer context.AfterFunc(ctx, func() { w.close(net.ErrClosed) })()
	if method, number, body, err := readFrame(w.in, w.bodyMax); err == nil {
		w.send(kindReply, number, handle(ctx, Request{Method: method, Body: body}))
		_, _ = conn.Write(w.out) // a caller that has gone asks again
	}
}

func socket(conn net.Conn) net.Conn {
	if c, ok := conn.(*tls.Conn); ok {
		return c.NetConn()
	}
	return conn
}
