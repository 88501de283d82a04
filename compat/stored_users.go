package compat

import (
	"context"
	"strings"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/documents"
)

// StoredUsers reads and changes the replicated users, as ACL SETUSER does, for callers that have no connection.
type StoredUsers struct{ Documents UserDocuments }

// All returns each user's rules.
func (s StoredUsers) All(ctx context.Context) (map[string][]string, error) {
	stored, err := documents.Credentials(documents.Linearizable(ctx, s.Documents), usersTable)
	if err != nil {
		return nil, err
	}
	users := make(map[string][]string, len(stored))
	for name, rules := range stored {
		users[name] = strings.Fields(string(rules.Value))
	}
	return users, nil
}

// Get returns a user's rules.
func (s StoredUsers) Get(ctx context.Context, name string) ([]string, error) {
	stored, err := query.Read(ctx, s.Documents, query.Document{Table: usersTable, Key: name})
	if err != nil {
		return nil, err
	}
	if stored == nil {
		return nil, errNoUser(name)
	}
	return strings.Fields(string(stored.Value)), nil
}

// Set replaces all of a user's rules, and returns them as they are stored.
func (s StoredUsers) Set(ctx context.Context, name string, rules []string) ([]string, error) {
	if !validUser(name) {
		return nil, errs.New(errs.InvalidName, "%q is not a valid user name: use 1 to 1024 characters without spaces", name)
	}
	for _, r := range rules {
		if !validRule(r) {
			return nil, errs.New(errs.InvalidBody, "the rule %q contains spaces", r)
		}
	}
	next, err := changeUser(ctx, s.Documents, name, func(func() (*acl.User, error)) (*acl.User, error) {
		return acl.NewUser(name).Set(rules...)
	})
	if err != nil {
		return nil, err
	}
	return strings.Fields(next.Rules()), nil
}

// Delete removes a user.
func (s StoredUsers) Delete(ctx context.Context, name string) error {
	if name == acl.DefaultName {
		return errs.New(errs.Precondition, "the user default cannot be removed").
			WithHint("disable it instead: tercet user set default off")
	}
	switch gone, err := deleteUser(ctx, s.Documents, name); {
	case err != nil:
		return err
	case !gone:
		return errNoUser(name)
	}
	announceUsers(ctx, s.Documents, true)
	return nil
}

func errNoUser(name string) error {
	return errs.New(errs.NotFound, "there is no user %q in the cluster", name)
}
