package gateway

import (
	_ "embed"

	"github.com/valkey-io/valkey-go"
)

// The Lua scripts. Except for the secret and task scripts, each uses the keys of one topic, which share a hash slot.
var (
	//go:embed lua/common.lua
	luaCommon string
	//go:embed lua/publish.lua
	luaPublish string
	//go:embed lua/receive.lua
	luaReceive string
	//go:embed lua/receiveid.lua
	luaReceiveID string
	//go:embed lua/settle.lua
	luaSettle string
	//go:embed lua/peek.lua
	luaPeek string
	//go:embed lua/sweep.lua
	luaSweep string
	//go:embed lua/forget.lua
	luaForget string
	//go:embed lua/place.lua
	luaPlace string
	//go:embed lua/tasks.lua
	luaTasks string
	//go:embed lua/parked.lua
	luaParked string
	//go:embed lua/secret.lua
	luaSecret string
	//go:embed lua/expirekeys.lua
	luaExpireKeys string

	// The peek scripts are read-only, so that replicas can run them.
	scriptPeek   = valkey.NewLuaScriptReadOnly(luaCommon + luaPeek)
	scriptPeekID = valkey.NewLuaScriptReadOnly(luaCommon + luaReceiveID)

	scriptPublish   = valkey.NewLuaScript(luaCommon + luaPublish)
	scriptReceive   = valkey.NewLuaScript(luaAllowOOM + luaCommon + luaReceive)
	scriptReceiveID = valkey.NewLuaScript(luaAllowOOM + luaCommon + luaReceiveID)
	scriptSettle    = valkey.NewLuaScript(luaAllowOOM + luaCommon + luaSettle)
	scriptSweep     = valkey.NewLuaScript(luaAllowOOM + luaCommon + luaSweep)
	scriptForget    = valkey.NewLuaScript(luaAllowOOM + luaCommon + luaForget)
	scriptPlace     = valkey.NewLuaScript(luaAllowOOM + luaCommon + luaPlace)
	scriptParked    = valkey.NewLuaScript(luaAllowOOM + luaCommon + luaParked)

	scriptTasks  = valkey.NewLuaScript(luaAllowOOM + luaTasks)
	scriptSecret = valkey.NewLuaScript(luaAllowOOM + luaSecret)

	scriptExpireKeys = valkey.NewLuaScript(luaAllowOOM + luaExpireKeys)
)

// luaAllowOOM lets a script run on a server at its memory limit. Scripts that deliver, acknowledge or delete messages need it, because they
// are what frees memory.
const luaAllowOOM = "#!lua flags=allow-oom\n"

// keysOf returns the keys of a topic, and of a group of it, in the order that the scripts expect. A stream's own name is its hash tag:
// "{orders}:…" and "orders" are in one slot.
func keysOf(topic, group string) []string {
	base := "{" + topic + "}:tercet:"
	g := base + "group:" + group + ":"
	return []string{
		topic, base + "delayed", base + "staged", base + "placed",
		g + "leases", g + "next", g + "held", g + "aside", g + "parked", g + "why", g + "late",
	}
}
