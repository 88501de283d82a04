package passthrough

import (
	"slices"
	"strings"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/access/permit"
	"tercet.dev/tercet/compat/internal/commands/command"
)

// sideOf decides from a command's keys whether it runs in Tercet or is forwarded to the upstream server, and stores the key positions in
// c.keyUses. A command without keys is forwarded, unless only Tercet knows it.
func (c *Client) sideOf(spec *command.Spec, name string, args [][]byte, known UpstreamCommand, ok bool) side {
	c.keyUses = c.keyUses[:0]
	switch {
	case name == "script", name == "function":
		return sideUpstream
	case spec != nil && (spec.First != 0 || spec.NumKeys != 0 || name == "xread" || name == "xreadgroup"):
		c.keyUses = spec.Keys(c.keyUses, args)
	case ok:
		c.keyUses = known.keys(c.keyUses, args)
	}
	if name == "sort" || name == "sort_ro" {
		c.keyUses = sortKeys(c.keyUses[:min(1, len(c.keyUses))], args)
	}
	if spec != nil && spec.Parent != nil && !ok && len(c.keyUses) == 0 {
		return sideLog
	}
	logs := 0
	for _, u := range c.keyUses {
		if u.Index < len(args) && c.router.isLocalKey(args[u.Index]) {
			logs++
		}
	}
	switch {
	case logs == 0:
		return sideUpstream
	case spec == nil, spec.Group == "scripting": // a script can use keys that it does not declare
		return sideNone
	case logs < len(c.keyUses):
		return sideBoth
	}
	return sideLog
}

// upstreamPermission checks a forwarded command against the client's ACL rules. The upstream cannot, because all sessions use one upstream
// user.
func (c *Client) upstreamPermission(spec *command.Spec, name string, args [][]byte) string {
	if refusal := c.refreshUser(); refusal != "" {
		return refusal
	}
	id, ok := command.AnyID(name)
	switch {
	case spec != nil && len(spec.Subcommands) == 0:
		id = spec.ID
	case !ok:
		// A command that is newer than the catalogue requires the permission for DEBUG.
		id, _ = command.AnyID("debug")
	case len(c.keyUses) == 0 && len(args) > 1 && len(args[1]) <= 32:
		if sub, ok := command.AnyID(name + "|" + command.Lower(args[1])); ok {
			id = sub
		}
	}
	a := acl.Access{Command: id, Args: args, Keys: c.keyUses}
	permit.NameChannels(&a, name)
	verdict, object := c.request.User.Check(&a)
	if verdict == acl.Allowed && !c.request.User.AllKeys() {
		if i := slices.IndexFunc(c.keyUses, func(u command.KeyUse) bool { return u.Flags == byPattern }); i >= 0 {
			verdict, object = acl.DeniedKey, c.keyUses[i].Index
		}
	}
	// The upstream runs a script as Tercet's own user there, so the script could use any key, channel or command.
	if verdict == acl.Allowed && runsScript(name) && !c.request.User.Unrestricted() {
		verdict = acl.DeniedCommand
	}
	if verdict == acl.Allowed {
		c.checked = a
		return ""
	}
	what := name
	if verdict != acl.DeniedCommand {
		what = string(args[object])
	}
	return c.conn.Deny(name, verdict, what)
}

func runsScript(name string) bool {
	switch strings.TrimSuffix(name, "_ro") {
	case "eval", "evalsha", "fcall":
		return true
	}
	return false
}

// side is where a command runs: in Tercet (sideLog) or on the upstream.
type side uint8

const (
	sideLog side = iota
	sideUpstream
	sideBoth // an error: the command has keys both in Tercet and on the upstream
	sideNone // an error: only the upstream has the command, but a key is in Tercet
)
