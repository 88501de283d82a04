package nodecert

import (
	"errors"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/wal/disk"
)

// IssueFromState writes a node certificate into a restored data directory, signed by the CA in the restored state. No member
// exists yet that could sign it. It does nothing if the state holds no CA.
func IssueFromState(dir, name string, e *engine.Engine) error {
	stored, err := query.With(e.Query, query.Document{Table: authorityTable, Key: authorityKey})
	if stored == nil {
		return err
	}
	h, err := decodeHeld(stored.Value)
	if err != nil {
		return err
	}
	m := &Manager{o: Options{Dir: dir, Name: name, fs: disk.OS(), now: time.Now}}
	if err := m.o.fs.MkdirAll(m.path("")); err != nil {
		return err
	}
	return m.selfIssue(h.authority, h.others()...)
}

// ReplaceAuthority returns the command that makes a founding token's CA that of a restored cluster.
func ReplaceAuthority(token string) (proto.Command, error) {
	found, _, _ := parseToken(token)
	if found == nil {
		return nil, errors.New("want a founding token")
	}
	a, err := foundAuthority(found.secret, found.created)
	if err != nil {
		return nil, err
	}
	value, err := a.encode()
	return &proto.Document{Table: authorityTable, Key: authorityKey, Value: value}, err
}
