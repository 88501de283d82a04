package backup

import (
	"context"
	"encoding/json"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/nodecert"
)

// Credentials are what a restored cluster has from its first log entry, so that new hosts can be prepared before it runs.
type Credentials struct {
	// FoundingToken stands for the CA between nodes that replaces the backup's. The old cluster's nodes cannot connect.
	FoundingToken string
	// Token is added to the backup's tokens, in place of one with the same name.
	Token auth.Token
}

// RestoreWithCredentials is Restore for the first node of a cluster whose other nodes have the same founding token.
func RestoreWithCredentials(ctx context.Context, s Store, m *Manifest, dir, node string, c Credentials, progress Progress) error {
	authority, err := nodecert.ReplaceAuthority(c.FoundingToken)
	if err != nil {
		return err
	}
	token, err := json.Marshal(c.Token)
	if err != nil {
		return err
	}
	_, err = restore(ctx, s, m, progress, raft.RestoreOptions{
		Dir: dir, Name: node,
		Commands: []proto.Command{authority, &proto.Document{Table: auth.Table, Key: c.Token.Name, Value: token}},
		Prepare: func(*engine.Engine) error {
			_, err := nodecert.Open(ctx, nodecert.Options{Dir: dir, Name: node, Token: c.FoundingToken})
			return err
		},
	})
	return err
}
