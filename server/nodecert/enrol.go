package nodecert

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft"
)

// Protocol is the application protocol (ALPN) of a node that asks for its first certificate, at the address where nodes
// speak with each other. One JSON document goes each way.
const Protocol = "tercet-enrol/1"

const (
	// newcomersMax bounds the newcomers that are served at the same time.
	newcomersMax = 8
	// enrolBytesMax bounds each of the two documents.
	enrolBytesMax = 16 << 10
	// enrolTimeout bounds the whole exchange.
	enrolTimeout = 10 * time.Second
	// enrolEvery is how often members are asked again.
	enrolEvery = 500 * time.Millisecond
)

type enrolRequest struct {
	// Token is the id of its token, and Secret what only who has the token knows.
	Token  string `json:"token"`
	Secret []byte `json:"secret"`
	Node   string `json:"node"`
	// Request is a certificate request (PKCS #10).
	Request []byte `json:"request"`
}

// enrolReply is the answer: a certificate, or why there is none.
type enrolReply struct {
	Certificate []byte `json:"certificate,omitempty"`
	// Trust are the authorities to trust beside the certificate's own, while one is being replaced.
	Trust [][]byte `json:"trust,omitempty"`
	Error string   `json:"error,omitempty"`
	// Final says that asking again is of no use.
	Final bool `json:"final,omitempty"`
}

// refusal is an error that stays.
type refusal struct{ reason string }

func (r *refusal) Error() string { return r.reason }

func refuse(format string, args ...any) error { return &refusal{fmt.Sprintf(format, args...)} }

// Enrol serves one newcomer, whom nothing is known of yet, and closes the connection.
func (m *Manager) Enrol(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	select {
	case m.newcomers <- struct{}{}:
		defer func() { <-m.newcomers }()
	default:
		return
	}
	ctx, cancel := context.WithTimeout(ctx, enrolTimeout)
	defer cancel()
	if deadline, ok := ctx.Deadline(); ok {
		_ = conn.SetDeadline(deadline)
	}
	var q enrolRequest
	if err := json.NewDecoder(io.LimitReader(conn, enrolBytesMax)).Decode(&q); err != nil {
		return
	}
	var reply enrolReply
	certificate, others, err := m.admit(ctx, &q)
	var final *refusal
	switch {
	case err == nil:
		reply.Certificate = certificate
		for _, c := range others {
			reply.Trust = append(reply.Trust, c.Raw)
		}
		m.o.Logger.Info("a node obtained its certificate", "node", q.Node, "token", q.Token, "from", conn.RemoteAddr().String())
	case errors.As(err, &final):
		reply.Error, reply.Final = final.reason, true
		m.o.Logger.Warn("a node was refused a certificate", "from", conn.RemoteAddr().String(), "reason", final.reason)
	default:
		reply.Error = errs.From(err).Error()
	}
	_ = json.NewEncoder(conn).Encode(&reply) // a newcomer that has gone asks again
}

// admit uses a token up and signs. It returns the authorities to trust beside the one that signed.
func (m *Manager) admit(ctx context.Context, q *enrolRequest) (certificate []byte, others []*x509.Certificate, err error) {
	backend := m.backend.Load()
	if backend == nil {
		return nil, nil, errs.Of(errs.NoLeader)
	}
	h, err := storedOf(ctx, *backend)
	switch {
	case err != nil:
		return nil, nil, err
	case h == nil:
		return nil, nil, errs.New(errs.NoLeader, "the cluster has no CA yet")
	case !h.cert.Equal(m.current.Load().authority):
		// The newcomer believes the authority that this node has shown it, and no other.
		return nil, nil, errs.New(errs.Overloaded, "the cluster's CA is being rotated")
	}
	for {
		public, err := m.useToken(ctx, *backend, q)
		switch {
		case errs.CodeOf(err) == errs.Conflict:
			continue
		case err != nil:
			return nil, nil, err
		}
		certificate, err = h.issue(q.Node, public, m.o.now())
		return certificate, h.others(), err
	}
}

// useToken checks a token and marks it as used. The error is a conflict if the token has changed meanwhile.
func (m *Manager) useToken(ctx context.Context, b Backend, q *enrolRequest) (public crypto.PublicKey, err error) {
	if id, err := hex.DecodeString(q.Token); err != nil || len(id) != 8 {
		return nil, refuse("the cluster does not know this token")
	}
	d, err := document(ctx, b, tokenTable, q.Token)
	if err != nil {
		return nil, err
	}
	if d == nil {
		return nil, refuse("the cluster does not know this token")
	}
	t, err := decodeToken(d.Value)
	if err != nil {
		return nil, err
	}
	hash := sha256.Sum256(q.Secret)
	if subtle.ConstantTimeCompare(hash[:], t.SHA256) != 1 {
		return nil, refuse("the cluster does not know this token")
	}
	if t.Node != q.Node {
		return nil, refuse("the token is for node %s, not for %s", t.Node, q.Node)
	}
	public, err = readRequest(q.Request, q.Node)
	if err != nil {
		return nil, refuse("the certificate request is not valid: %s", err)
	}
	der, err := x509.MarshalPKIXPublicKey(public)
	if err != nil {
		return nil, err
	}
	used := sha256.Sum256(der)
	switch {
	case len(t.Used) > 0 && !bytes.Equal(t.Used, used[:]):
		return nil, refuse("the token has been used")
	case m.o.now().After(t.Expires):
		return nil, refuse("the token expired at %s", t.Expires.UTC().Format(time.RFC3339))
	case len(t.Used) > 0:
		return public, nil
	}
	t.Used = used[:]
	value, err := json.Marshal(&t)
	if err != nil {
		return nil, err
	}
	return public, propose(ctx, b, &proto.Document{Table: tokenTable, Key: q.Token, Value: value, IfRevision: d.Revision})
}

// join asks members for a certificate until one signs it or refuses.
func (m *Manager) join(ctx context.Context, token *joining) error {
	if len(m.o.Join) == 0 {
		return &raft.StartError{Kind: raft.ErrRefused, Message: "a join token needs --join", Remedy: "add --join H:P[,H:P]"}
	}
	key, err := m.pendingKey()
	if err != nil {
		return err
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: m.o.Name}}, key)
	if err != nil {
		return err
	}
	q := &enrolRequest{Token: token.key(), Secret: token.secret[:], Node: m.o.Name, Request: request}
	t := time.NewTicker(enrolEvery)
	defer t.Stop()
	said := ""
	for {
		var last error
		for _, address := range m.o.Join {
			leaf, authorities, err := ask(ctx, address, token, q)
			var final *refusal
			switch {
			case err == nil:
				if err := m.use(key, leaf, authorities...); err != nil {
					return err
				}
				m.o.Logger.Info("obtained the node's certificate", "from", address, "expires", m.NotAfter().UTC())
				return m.o.fs.Remove(m.path(pendingFile))
			case errors.As(err, &final):
				return &raft.StartError{Kind: raft.ErrRefused, Message: fmt.Sprintf("%s: %s", address, final.reason),
					Remedy: shell.Command("tercet cluster token create %s --server URL", m.o.Name)}
			}
			last = fmt.Errorf("%s: %w", address, err)
		}
		if last != nil && last.Error() != said {
			said = last.Error()
			m.o.Logger.Warn("waiting for a member to sign the node's certificate", "why", last)
		}
		select {
		case <-t.C:
		case <-ctx.Done():
			return fmt.Errorf("waiting for the node's certificate: %w", context.Cause(ctx))
		}
	}
}

// ask asks one member. It is not told anything before it has shown to be of the cluster that the token names. The first
// of the authorities has signed the certificate.
func ask(ctx context.Context, address string, token *joining, q *enrolRequest) (leaf []byte, authorities []*x509.Certificate, err error) {
	var authority *x509.Certificate
	ctx, cancel := context.WithTimeout(ctx, enrolTimeout)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{Protocol},
		// Verified below, against the one authority that the token names. Which member answers does not matter.
		InsecureSkipVerify: true, //nolint:gosec // see above
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) < 2 || fingerprint(s.PeerCertificates[len(s.PeerCertificates)-1]) != token.fingerprint {
				return refuse("the token is from another cluster, or the CA was rotated after it was created")
			}
			authority = s.PeerCertificates[len(s.PeerCertificates)-1]
			roots := x509.NewCertPool()
			roots.AddCert(authority)
			_, err := s.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}})
			return err
		},
	}}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, nil, err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := json.NewEncoder(conn).Encode(q); err != nil {
		return nil, nil, err
	}
	var reply enrolReply
	if err := json.NewDecoder(io.LimitReader(conn, enrolBytesMax)).Decode(&reply); err != nil {
		return nil, nil, err
	}
	switch {
	case reply.Final:
		return nil, nil, refuse("%s", reply.Error)
	case reply.Error != "":
		return nil, nil, errors.New(reply.Error)
	}
	cert, err := x509.ParseCertificate(reply.Certificate)
	if err != nil {
		return nil, nil, err
	}
	if err := cert.CheckSignatureFrom(authority); err != nil {
		return nil, nil, err
	}
	authorities = []*x509.Certificate{authority}
	for _, raw := range reply.Trust {
		other, err := x509.ParseCertificate(raw)
		if err != nil {
			return nil, nil, err
		}
		authorities = append(authorities, other)
	}
	return cert.Raw, authorities, nil
}
