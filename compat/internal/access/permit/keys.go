package permit

import (
	"slices"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// RefuseKeys returns the error for a data command whose target the engine would accept but this port
// does not, or "". databases is the number that clients may select.
func RefuseKeys(cmd *kv.Command, args [][]byte, databases int64) string {
	switch {
	case cmd.Name == "rename" && len(args[2]) > limits.KeyBytesMax:
		return render.CodeText(errs.InvalidName)
	case databases > 1:
	case cmd.Name == "move":
		return "ERR MOVE is not allowed in cluster mode or with --upstream"
	case cmd.Name == "copy":
		for i := 4; i < len(args); i++ {
			if db, ok := resp.ParseInt(args[i]); ok && db != 0 && command.Is(args[i-1], "db") {
				return argv.ErrDBRange
			}
		}
	}
	return ""
}

// HideKeys removes the keys that a user may not read from a reply of KEYS, SCAN or RANDOMKEY.
func HideKeys(reply *kv.Value, u *acl.User) {
	hidden := func(v kv.Value) bool { return v.Type == kv.TypeBulk && !u.MayRead(argv.View(v.Bytes)) }
	switch {
	case hidden(*reply):
		*reply = kv.Null
	case len(reply.Items) == 2 && reply.Items[1].Type == kv.TypeArray:
		HideKeys(&reply.Items[1], u)
	default:
		reply.Items = slices.DeleteFunc(reply.Items, hidden)
	}
}
