package gateway

import (
	"context"
	"embed"
	"slices"
	"strconv"
	"strings"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway/internal/tuple"
)

//go:embed lua/*.lua
var luaFiles embed.FS

// lua concatenates files of the directory lua.
func lua(names ...string) (source string) {
	for _, name := range names {
		text, err := luaFiles.ReadFile("lua/" + name + ".lua")
		if err != nil {
			panic(err)
		}
		source += string(text)
	}
	return source
}

func topicLua(name string) string { return lua("clock", "common", name) }

// groupLua returns a script for evalGroup.
func groupLua(name string) string {
	return topicLua("group") + lua("audit") + "local result = (function()\n" + lua(name) + "end)()\nreturn result.err and result or { result, lost }"
}

// The Lua scripts. Except for the secret and task scripts, each uses the keys of one topic, which share a hash slot.
var (
	luaPublish = topicLua("publish")
	luaHold    = lua("clock", "common", "group", "hold")

	// The peek scripts are read-only, so that replicas can run them.
	scriptPeek   = valkey.NewLuaScriptReadOnly(groupLua("peek"))
	scriptPeekID = valkey.NewLuaScriptReadOnly(groupLua("receiveid"))

	scriptPublish    = valkey.NewLuaScript(luaPublish)
	scriptDelayed    = valkey.NewLuaScript(topicLua("delayed"))
	scriptReceive    = valkey.NewLuaScript(luaAllowOOM + groupLua("receive"))
	scriptReceiveID  = valkey.NewLuaScript(luaAllowOOM + groupLua("receiveid"))
	scriptSettle     = valkey.NewLuaScript(luaAllowOOM + groupLua("settle"))
	scriptForget     = valkey.NewLuaScript(luaAllowOOM + groupLua("forget"))
	scriptParked     = valkey.NewLuaScript(luaAllowOOM + groupLua("parked"))
	scriptSweep      = valkey.NewLuaScript(luaAllowOOM + topicLua("sweep"))
	scriptPlace      = valkey.NewLuaScript(luaAllowOOM + topicLua("place"))
	scriptExpireKeys = valkey.NewLuaScript(luaAllowOOM + lua("clock", "expirekeys"))
	scriptTasks      = valkey.NewLuaScript(luaAllowOOM + lua("clock", "tasks"))
	scriptSecret     = valkey.NewLuaScript(luaAllowOOM + lua("secret"))
)

// evalGroup runs a script of a consumer group, and records the messages that the group lost in it.
func (g *Gateway) evalGroup(ctx context.Context, c valkey.Client, script *valkey.Lua, topic, group string, args []string) valkey.ValkeyResult {
	args = append(slices.Clip(args), group, strconv.Itoa(g.o.MaxDeliveries), strconv.Itoa(int(g.o.Park)), g.clock.arg())
	parts, err := script.Exec(ctx, c, keysOf(topic, group), args).ToArray()
	var lost []valkey.ValkeyMessage
	if err := tuple.Of(parts, err).Scan("a script", nil, &lost); err != nil {
		return valkey.NewErrorResult(err)
	}
	return valkey.NewResult(parts[0], g.recordLosses(topic, group, lost))
}

func boolArg(b bool) string {
	if b {
		return "1"
	}
	return "0"
}

// luaAllowOOM lets a script run on a server at its memory limit. Scripts that deliver, acknowledge or delete messages need it, because they
// are what frees memory.
const luaAllowOOM = "#!lua flags=allow-oom\n"

// prefixOf returns the prefix of a topic's other keys. A stream's own name is its hash tag: "{orders}:…" and "orders" are in one slot.
func prefixOf(topic string) string {
	if strings.HasPrefix(topic, scratchPrefix) {
		return topic + ":"
	}
	return "{" + topic + "}:tercet:"
}

// keysOf returns the keys of a topic, and of a group of it, in the order that the scripts expect.
func keysOf(topic, group string) []string {
	base := prefixOf(topic)
	g := base + "group:" + group + ":"
	return []string{
		topic, base + "delayed", base + "staged", base + "placed",
		g + "leases", g + "next", g + "held", g + "aside", g + "parked", g + "why", g + "late", g + "late-order", g + "parked-order",
	}
}
