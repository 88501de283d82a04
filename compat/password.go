package compat

import (
	"context"
	"crypto/sha256"
	"fmt"

	"tercet.dev/tercet/compat/acl"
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
