package nodecert

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/wire"
)

// held is what the cluster's state holds of authorities: the one that signs, and while it is being replaced the other
// one. A rotation has two steps, and the next one begins when all members are ready with the present one:
//
//	next      every member trusts the authority to come
//	previous  every member shows a certificate of the new authority
//
// So at no time does a member show a certificate that another one does not trust.
type held struct {
	*authority
	next     *authority
	previous *x509.Certificate
	// ready are the members that have done what the step asks, by name and incarnation.
	ready []string
	// revision is that of the document it was read from.
	revision uint64
}

// storedHeld is held as a document.
type storedHeld struct {
	storedAuthority
	Next     *storedAuthority `json:"next,omitempty"`
	Previous []byte           `json:"previous,omitempty"`
	Ready    []string         `json:"ready,omitempty"`
}

func (h *held) encode() ([]byte, error) {
	s := storedHeld{storedAuthority: h.stored(), Ready: h.ready}
	if h.next != nil {
		next := h.next.stored()
		s.Next = &next
	}
	if h.previous != nil {
		s.Previous = h.previous.Raw
	}
	return json.Marshal(s)
}

func decodeHeld(b []byte) (h *held, err error) {
	var s storedHeld
	if err := json.Unmarshal(b, &s); err != nil {
		return nil, err
	}
	h = &held{ready: s.Ready}
	if h.authority, err = s.authority(); err != nil {
		return nil, err
	}
	if s.Next != nil {
		if h.next, err = s.Next.authority(); err != nil {
			return nil, err
		}
	}
	if s.Previous != nil {
		if h.previous, err = x509.ParseCertificate(s.Previous); err != nil {
			return nil, err
		}
	}
	return h, nil
}

// others are the authorities that are trusted beside the one that signs.
func (h *held) others() []*x509.Certificate {
	switch {
	case h.next != nil:
		return []*x509.Certificate{h.next.cert}
	case h.previous != nil:
		return []*x509.Certificate{h.previous}
	}
	return nil
}

// rotating reports whether an authority is being replaced.
func (h *held) rotating() bool { return h.next != nil || h.previous != nil }

// advanced is what comes when all members are ready.
func (h *held) advanced() *held {
	if h.next != nil {
		return &held{authority: h.next, previous: h.cert}
	}
	return &held{authority: h.authority}
}

// waitingFor names the members that are not ready.
func (h *held) waitingFor(s *raft.Status) []string {
	names := []string{}
	for _, n := range s.Nodes {
		if !slices.Contains(h.ready, memberKey(n.ID, n.Incarnation)) {
			names = append(names, n.ID)
		}
	}
	return names
}

func memberKey(name, incarnation string) string { return name + "/" + incarnation }

// put replaces what the cluster holds, unless it has changed since h was read.
func (h *held) put(ctx context.Context, b Backend, revision uint64) error {
	value, err := h.encode()
	if err != nil {
		return err
	}
	return propose(ctx, b, &proto.Document{Table: authorityTable, Key: authorityKey, Value: value, IfRevision: revision})
}

// conform has the node trust, and show a certificate of, what the cluster says.
func (m *Manager) conform(h *held) error {
	c := m.current.Load()
	others := h.others()
	switch {
	case !c.authority.Equal(h.cert), m.NotAfter().Sub(m.o.now()) <= renewBefore:
		if err := m.selfIssue(h.authority, others...); err != nil {
			return err
		}
		m.o.Logger.Info("the node's certificate was renewed", "expires", m.NotAfter().UTC())
	case !slices.EqualFunc(c.others, others, (*x509.Certificate).Equal):
		return m.use(c.pair.PrivateKey.(ed25519.PrivateKey), c.pair.Leaf.Raw, append([]*x509.Certificate{c.authority}, others...)...)
	}
	return nil
}

// step takes part in a rotation, once this node conforms: it says so, and the leader goes on when all members have. The
// leader alone, because it knows all members.
func (m *Manager) step(ctx context.Context, b Backend, h *held) error {
	s := b.Status()
	me := memberKey(s.ID, s.Incarnation)
	next := *h
	switch {
	case s.Role == raft.Outsider:
		return nil
	case !slices.Contains(h.ready, me):
		next.ready = append(slices.Clone(h.ready), me)
	case s.Role != raft.Leader || len(h.waitingFor(&s)) > 0:
		return nil
	default:
		next = *h.advanced()
		m.o.Logger.Info("all members completed a step of the CA rotation", "authority", fingerprintText(next.cert), "finished", !next.rotating())
	}
	err := next.put(ctx, b, h.revision)
	if errs.CodeOf(err) == errs.Conflict {
		return nil // another member was faster, and the change wakes this one
	}
	return err
}

func fingerprintText(cert *x509.Certificate) string {
	f := fingerprint(cert)
	return hex.EncodeToString(f[:])
}

// held reads the authority for a route.
func (t tokens) held(ctx context.Context) (*held, error) {
	h, err := storedOf(ctx, t.b)
	if err == nil && h == nil {
		e := errs.New(errs.Precondition, "the nodes of this cluster do not get their certificates from the cluster")
		e.Hint = "bootstrap it with a token from `tercet cluster token create --founding`; with --peer-tls-cert you manage certificates and the CA yourself"
		err = e
	}
	return h, err
}

func (t tokens) showAuthority(c *server.Call) (int, any, error) {
	h, err := t.held(c.Context())
	if err != nil {
		return 0, nil, err
	}
	out := wire.NodeAuthority{Fingerprint: fingerprintText(h.cert), ExpiresAt: h.cert.NotAfter, Rotating: h.rotating(), WaitingFor: []string{}}
	if h.rotating() {
		s := t.b.Status()
		out.WaitingFor = h.waitingFor(&s)
	}
	return http.StatusOK, out, nil
}

// rotate begins a rotation, or leaves one alone that is under way.
func (t tokens) rotate(c *server.Call) (int, any, error) {
	h, err := t.held(c.Context())
	if err != nil {
		return 0, nil, err
	}
	if !h.rotating() {
		var secret [32]byte
		_, _ = rand.Read(secret[:]) // never fails, by its contract
		next := held{authority: h.authority}
		if next.next, err = foundAuthority(secret, t.now().Truncate(time.Second)); err != nil {
			return 0, nil, err
		}
		if err := next.put(c.Context(), t.b, h.revision); err != nil && errs.CodeOf(err) != errs.Conflict {
			return 0, nil, err
		}
	}
	return t.showAuthority(c)
}
