package nodecert

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/smallfile"
)

// What the data directory holds of it, in a folder of its own:
//
//	node.pem        the node's private key, its certificate, that of the authority, and of others that are trusted
//	authority.json  the authority with its key, on a founding node until the cluster's state holds it
//	pending.pem     the private key of a certificate that was asked for
const (
	dirName       = "tls"
	nodeFile      = "node.pem"
	authorityFile = "authority.json"
	pendingFile   = "pending.pem"
)

// Options are what a Manager is opened with.
type Options struct {
	// Dir is the node's data directory and Name its id.
	Dir, Name string
	// Token is what a node without a certificate obtains its first one with: a founding token, or one to join with.
	Token string
	// Join are the addresses of members that a node with a token of the second kind asks.
	Join   []string
	Logger hclog.Logger

	// fs and now are replaced by tests.
	fs  disk.FS
	now func() time.Time
}

// Backend is what the manager needs of a node. *raft.Node is one.
type Backend interface {
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	Query(ctx context.Context, q proto.Query) (proto.Answer, error)
	StaleQuery(q proto.Query) (proto.Answer, error)
	Status() raft.Status
	Watch(kind raft.WatchKind, name string) (<-chan struct{}, func())
}

// Manager holds the certificate that a node presents to the others, and keeps it good.
type Manager struct {
	o       Options
	current atomic.Pointer[credentials]
	// founded is the authority until the cluster holds it; nil on nodes that did not found.
	founded *authority
	backend atomic.Pointer[Backend]
	// newcomers bounds the nodes that are served at the same time.
	newcomers chan struct{}
}

// credentials are what node.pem holds.
type credentials struct {
	pair      *tls.Certificate // the leaf, then the authority
	authority *x509.Certificate
	// others are trusted too, while the authority is being replaced. pool holds all.
	others []*x509.Certificate
	pool   *x509.CertPool
}

// Has reports whether a data directory holds a certificate of Tercet's own making.
// If it may not be read, the answer is yes, so that the cause is reported instead of a missing token.
func Has(dir string) bool {
	err := Probe(dir)
	return err == nil || errors.Is(err, fs.ErrPermission)
}

// File returns the path of a data directory's certificate and key.
func File(dir string) string { return filepath.Join(dir, dirName, nodeFile) }

// Probe returns the error of opening a data directory's certificate.
func Probe(dir string) error {
	f, err := disk.OS().Open(File(dir), disk.ReadOnly)
	if err != nil {
		return err
	}
	return f.Close()
}

// Open loads the node's certificate. A node without one obtains it with its token: the founding token makes the authority
// that signs it; with any other the members are asked until one of them signs it or refuses, or ctx ends. Refusals are
// *raft.StartError.
func Open(ctx context.Context, o Options) (*Manager, error) {
	if o.fs == nil {
		o.fs = disk.OS()
	}
	if o.now == nil {
		o.now = time.Now
	}
	if o.Logger == nil {
		o.Logger = hclog.NewNullLogger()
	}
	m := &Manager{o: o, newcomers: make(chan struct{}, newcomersMax)}
	if err := o.fs.MkdirAll(m.path("")); err != nil {
		return nil, err
	}
	if raw, err := smallfile.Read(m.o.fs, m.path(authorityFile)); err == nil {
		if m.founded, err = decodeAuthority(raw); err != nil {
			return nil, damaged(m.path(authorityFile), err)
		}
	} else if !errors.Is(err, disk.ErrNotExist) {
		return nil, err
	}
	raw, err := smallfile.Read(m.o.fs, m.path(nodeFile))
	switch {
	case errors.Is(err, disk.ErrNotExist):
		return m, m.first(ctx)
	case err != nil:
		return nil, err
	}
	c, err := parseCredentials(raw)
	if err != nil {
		return nil, damaged(m.path(nodeFile), err)
	}
	if o.now().After(c.pair.Leaf.NotAfter) {
		if m.founded != nil {
			return m, m.selfIssue(m.founded)
		}
		if raft.Belongs(o.Dir) { // perhaps all were off, and nobody can be asked: Follow renews it
			m.current.Store(c)
			return m, nil
		}
		if _, join, err := parseToken(o.Token); err == nil && join != nil {
			return m, m.join(ctx, join)
		}
		return nil, &raft.StartError{Kind: raft.ErrRefused,
			Message: fmt.Sprintf("the node's certificate expired on %s while the node was down", c.pair.Leaf.NotAfter.UTC().Format(time.DateOnly)),
			Remedy: shell.Command("tercet cluster token create %s --server URL", o.Name) +
				"; then start this node once with --peer-token TOKEN --join H:P[,H:P]"}
	}
	m.current.Store(c)
	return m, nil
}

func damaged(path string, err error) error {
	return &raft.StartError{Kind: raft.ErrDamaged, Message: path + " cannot be read", Remedy: "remove the file and start this node with a new --peer-token and --join", Cause: err}
}

// first obtains the node's first certificate.
func (m *Manager) first(ctx context.Context) error {
	found, join, err := parseToken(m.o.Token)
	switch {
	case err != nil:
		return &raft.StartError{Kind: raft.ErrRefused, Message: "--peer-token: " + err.Error(), Remedy: "tercet cluster token create"}
	case found != nil:
		if m.founded, err = foundAuthority(found.secret, found.created); err != nil {
			return err
		}
		raw, err := m.founded.encode()
		if err != nil {
			return err
		}
		if err := smallfile.Write(m.o.fs, m.path(authorityFile), raw); err != nil {
			return err
		}
		return m.selfIssue(m.founded)
	}
	return m.join(ctx, join)
}

// selfIssue makes a certificate where the authority's key is at hand.
func (m *Manager) selfIssue(a *authority, others ...*x509.Certificate) error {
	public, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return err
	}
	leaf, err := a.issue(m.o.Name, public, m.o.now())
	if err != nil {
		return err
	}
	return m.use(key, leaf, append([]*x509.Certificate{a.cert}, others...)...)
}

// use takes a certificate into use, on disk first, with the authority that signed it and others to trust.
func (m *Manager) use(key ed25519.PrivateKey, leaf []byte, authorities ...*x509.Certificate) error {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: leaf})...)
	for _, a := range authorities {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.Raw})...)
	}
	c, err := parseCredentials(text)
	if err != nil {
		return err
	}
	if err := smallfile.Write(m.o.fs, m.path(nodeFile), text); err != nil {
		return err
	}
	m.current.Store(c)
	return nil
}

func parseCredentials(raw []byte) (*credentials, error) {
	pair, err := tls.X509KeyPair(raw, raw)
	if err != nil {
		return nil, err
	}
	if len(pair.Certificate) < 2 {
		return nil, errors.New("it holds no CA certificate")
	}
	c := &credentials{pair: &pair, pool: x509.NewCertPool()}
	for _, raw := range pair.Certificate[1:] {
		authority, err := x509.ParseCertificate(raw)
		if err != nil {
			return nil, err
		}
		c.pool.AddCert(authority)
		c.others = append(c.others, authority)
	}
	c.authority, c.others = c.others[0], c.others[1:]
	pair.Certificate = pair.Certificate[:2] // what is shown
	return c, pair.Leaf.CheckSignatureFrom(c.authority)
}

// TLS secures the connections between nodes in both directions, always with the newest certificate. Newcomers that speak
// Protocol are let through without one: they must not reach anything but Enrol.
func (m *Manager) TLS() *tls.Config {
	authorities := func() (*x509.CertPool, error) { return m.current.Load().pool, nil }
	present := func() (*tls.Certificate, error) { return m.current.Load().pair, nil }
	newcomer := &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{Protocol}, SessionTicketsDisabled: true,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return present() },
	}
	c := raft.PeerTLSOf(authorities, present)
	c.GetConfigForClient = func(h *tls.ClientHelloInfo) (*tls.Config, error) {
		if len(h.SupportedProtos) == 1 && h.SupportedProtos[0] == Protocol {
			return newcomer, nil
		}
		return nil, nil //nolint:nilnil // what the standard library asks for: the configuration stays
	}
	return c
}

// NotAfter is when the certificate in use expires.
func (m *Manager) NotAfter() time.Time { return m.current.Load().pair.Leaf.NotAfter }

// How often what could not be done is tried again, and how often the certificate's age is looked at.
const (
	storeRetry = 500 * time.Millisecond
	lookEvery  = time.Hour
	// stepEvery is how often a node looks at a rotation that is under way: changes wake it, members that were removed do not.
	stepEvery = time.Second
)

// Follow does what needs the cluster until ctx ends: a founding node hands the authority over to the replicated state,
// newcomers are served, the certificate is renewed in time, and the authority is replaced when somebody asks for it.
func (m *Manager) Follow(ctx context.Context, b Backend) {
	m.backend.Store(&b)
	changed, stop := b.Watch(raft.WatchDocuments, authorityTable)
	defer stop()
	for {
		wait := lookEvery
		err := m.handOver(ctx, b)
		if err == nil {
			var rotating bool
			rotating, err = m.renew(ctx, b)
			if rotating {
				wait = stepEvery
			}
		}
		if err != nil {
			wait = storeRetry
			if c := errs.CodeOf(err); ctx.Err() == nil && c != errs.NoLeader && c != errs.NotLeader && c != errs.Draining {
				m.o.Logger.Warn("cannot use the cluster's CA; retrying", "error", err)
			}
		}
		select {
		case <-time.After(wait):
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// ownState answers from what the node itself holds: with a certificate that is over it can ask nobody, and neither can the
// others if the whole cluster was off.
type ownState struct{ Backend }

// Query implements Backend.
func (s ownState) Query(_ context.Context, q proto.Query) (proto.Answer, error) {
	return s.StaleQuery(q)
}

// handOver puts the authority into the replicated state. All founding nodes try; the first one does it.
func (m *Manager) handOver(ctx context.Context, b Backend) error {
	if m.founded == nil {
		return nil
	}
	stored, err := storedOf(ctx, b)
	if err != nil {
		return err
	}
	if stored == nil {
		value, err := m.founded.encode()
		if err != nil {
			return err
		}
		err = propose(ctx, b, &proto.Document{Table: authorityTable, Key: authorityKey, Value: value, IfAbsent: true})
		if err != nil && errs.CodeOf(err) != errs.Conflict {
			return err
		}
		m.o.Logger.Info("the CA is now stored in the cluster; delete the founding token")
	}
	if err := m.o.fs.Remove(m.path(authorityFile)); err != nil && !errors.Is(err, disk.ErrNotExist) {
		return err
	}
	m.founded = nil
	return nil
}

// renew has the node hold what the cluster's authority asks for: a certificate of it with enough life left, and its part
// in a rotation. A member signs for itself: it holds the replicated state, and with it the authority.
func (m *Manager) renew(ctx context.Context, b Backend) (rotating bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, lookEvery) // without a leader there is no answer, and the certificate grows old
	defer cancel()
	if m.o.now().After(m.NotAfter()) {
		b = ownState{b}
	}
	h, err := storedOf(ctx, b)
	if err != nil {
		return false, err
	}
	if h == nil {
		return false, errors.New("the cluster holds no CA")
	}
	if err := m.conform(h); err != nil || !h.rotating() {
		return false, err
	}
	return true, m.step(ctx, b, h)
}

// The document that holds the authority.
const (
	authorityTable = "node-authority"
	authorityKey   = "current"
)

// storedOf reads the cluster's authority; nil if it has none.
func storedOf(ctx context.Context, b Backend) (*held, error) {
	d, err := document(ctx, b, authorityTable, authorityKey)
	if err != nil || d == nil {
		return nil, err
	}
	h, err := decodeHeld(d.Value)
	if err == nil {
		h.revision = d.Revision
	}
	return h, err
}

// document reads one document; nil if there is none.
func document(ctx context.Context, b Backend, table, key string) (*proto.StoredDocument, error) {
	d, err := query.Read(ctx, b, query.Document{Table: table, Key: key})
	if d == nil || d.Key != key { // an empty key finds the table's first document
		return nil, err
	}
	return d, nil
}

// propose writes or deletes a document. A result that refuses the command is an error with the result's code.
func propose(ctx context.Context, b Backend, d *proto.Document) error {
	reply, err := b.Propose(ctx, raft.Proposal{Command: d.AppendTo(nil)})
	if err == nil && reply.Code != errs.OK {
		return errs.Of(reply.Code)
	}
	return err
}

// pendingKey is the key that a certificate is asked for with: the same one until it was obtained, so that an answer that
// was lost can be asked for again.
func (m *Manager) pendingKey() (ed25519.PrivateKey, error) {
	raw, err := smallfile.Read(m.o.fs, m.path(pendingFile))
	if err == nil {
		block, _ := pem.Decode(raw)
		if block != nil {
			if key, err := x509.ParsePKCS8PrivateKey(block.Bytes); err == nil {
				if key, ok := key.(ed25519.PrivateKey); ok {
					return key, nil
				}
			}
		}
		return nil, damaged(m.path(pendingFile), errors.New("it holds no key"))
	}
	if !errors.Is(err, disk.ErrNotExist) {
		return nil, err
	}
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return key, smallfile.Write(m.o.fs, m.path(pendingFile), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
}

func (m *Manager) path(name string) string { return filepath.Join(m.o.Dir, dirName, name) }

type storedToken struct {
	Node    string    `json:"node"`
	SHA256  []byte    `json:"sha256"`
	Created time.Time `json:"created"`
	Expires time.Time `json:"expires"`
	// Used is the hash of the public key that was certified. The same key may be certified again, as long as the token is
	// good: an answer can be lost.
	Used []byte `json:"used,omitempty"`
}

func decodeToken(b []byte) (t storedToken, err error) { return t, json.Unmarshal(b, &t) }
