package compat

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// SetDefaultPassword replaces the passwords of the replicated user default, as Valkey's requirepass does. An empty password is none.
// The user keeps its other rules.
func SetDefaultPassword(ctx context.Context, b UserDocuments, password string) error {
	rule := "nopass"
	if password != "" {
		rule = fmt.Sprintf("#%x", sha256.Sum256([]byte(password)))
	}
	_, err := changeUser(ctx, b, acl.DefaultName, func(stored func() (*acl.User, error)) (*acl.User, error) {
		u, err := stored()
		if err != nil {
			return nil, err
		}
		return u.Set("resetpass", rule)
	})
	return err
}

// CloseDefaultUser turns the replicated user default off, unless it has been stored before.
func CloseDefaultUser(ctx context.Context, b UserDocuments) error {
	doc := proto.Document{Table: usersTable, Key: acl.DefaultName, Value: []byte(acl.NewUser(acl.DefaultName).Rules()), IfAbsent: true}
	reply, err := b.Propose(ctx, raft.Proposal{Command: doc.AppendTo(nil)})
	if err == nil && reply.Code != errs.OK && reply.Code != errs.Conflict {
		return errs.Of(reply.Code)
	}
	return err
}

// HasDefaultPassword reports whether the replicated user default needs a password.
func HasDefaultPassword(ctx context.Context, b UserDocuments) (bool, error) {
	u, err := storedDefault(ctx, b)
	return u != nil && !u.NoPassword, err
}

// DefaultUserIsOpen reports whether the replicated user default serves clients without a login.
func DefaultUserIsOpen(ctx context.Context, b UserDocuments) (bool, error) {
	u, err := storedDefault(ctx, b)
	return err == nil && (u == nil || u.Enabled && u.NoPassword), err
}

// storedDefault returns nil if the user default has never been changed.
func storedDefault(ctx context.Context, b UserDocuments) (*acl.User, error) {
	stored, err := query.Read(ctx, b, query.Document{Table: usersTable, Key: acl.DefaultName})
	if stored == nil {
		return nil, err
	}
	u, err := acl.NewUser(acl.DefaultName).Set(strings.Fields(string(stored.Value))...)
	if err != nil {
		return nil, fmt.Errorf("the stored rules of the user default are invalid: %w", err)
	}
	return u, nil
}
