// Package permit checks commands against ACL rules, for connections and scripts alike.
package permit

import (
	"bytes"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/limits"
)

var outboxPrefix = []byte(limits.OutboxPrefix)

// dataCommands has the commands of package kv, by command.ID.
var dataCommands = func() []*kv.Command {
	byID := make([]*kv.Command, command.Count())
	for i := range kv.Commands() {
		cmd := &kv.Commands()[i]
		byID[command.Lookup(cmd.Name).ID] = cmd
	}
	return byID
}()

// Policy is what a node denies beside the users' own rules.
type Policy struct{ ReserveOutboxes bool }

// Check says whether a user may run a command and, if not, names the command, key or channel that is denied.
func (p Policy) Check(u *acl.User, spec *command.Spec, args [][]byte, keys []command.KeyUse) (acl.Verdict, string) {
	a := acl.Access{Command: spec.ID, Args: args, Keys: keys}
	NameChannels(&a, spec.Name)
	verdict, object := u.Check(&a)
	if call := dataCommands[spec.ID]; verdict == acl.Allowed && call != nil && call.ReadsAnyKey(args) && !u.AllKeys() {
		verdict, object = acl.DeniedKey, 1
	}
	for _, key := range a.Keys {
		// Deny every user the outbox streams, which buffer messages for another region while that region is down.
		if verdict == acl.Allowed && p.ReserveOutboxes && bytes.HasPrefix(args[key.Index], outboxPrefix) {
			verdict, object = acl.DeniedKey, key.Index
		}
	}
	if verdict == acl.Allowed || verdict == acl.DeniedCommand {
		return verdict, spec.Name
	}
	return verdict, string(args[object])
}

// NameChannels records in a which arguments of a command are pub/sub channels, for the ACL check.
func NameChannels(a *acl.Access, name string) {
	switch name {
	case "subscribe", "ssubscribe":
		a.ChannelsFrom, a.ChannelsTo = 1, len(a.Args)
	case "psubscribe":
		a.ChannelsFrom, a.ChannelsTo, a.Literal = 1, len(a.Args), true
	case "publish", "spublish":
		a.ChannelsFrom, a.ChannelsTo = 1, min(2, len(a.Args))
	}
	if name == "ssubscribe" || name == "spublish" {
		a.Keys = nil // the shard channel determines the slot but is not a key
	}
}

// Denial returns the error reply for a verdict.
func Denial(v acl.Verdict, user, name string) string {
	switch v {
	case acl.DeniedKey:
		return "NOPERM No permissions to access a key"
	case acl.DeniedChannel:
		return "NOPERM No permissions to access a channel"
	}
	return "NOPERM User " + user + " has no permissions to run the '" + name + "' command"
}
