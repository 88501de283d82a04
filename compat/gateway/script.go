package gateway

import (
	_ "embed"

	"github.com/valkey-io/valkey-go"
)

// The scripts, each behind what they share. Every one but those of the secret and the tasks runs on the keys of one topic, which live in one slot.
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

	// The looks are read-only, so that replicas run them.
	scriptLook   = valkey.NewLuaScriptReadOnly(luaCommon + luaPeek)
	scriptLookID = valkey.NewLuaScriptReadOnly(luaCommon + luaReceiveID)

	scriptPublish   = valkey.NewLuaScript(luaCommon + luaPublish)
	scriptReceive   = valkey.NewLuaScript(luaAlways + luaCommon + luaReceive)
	scriptReceiveID = valkey.NewLuaScript(luaAlways + luaCommon + luaReceiveID)
	scriptSettle    = valkey.NewLuaScript(luaAlways + luaCommon + luaSettle)
	scriptSweep     = valkey.NewLuaScript(luaAlways + luaCommon + luaSweep)
	scriptForget    = valkey.NewLuaScript(luaAlways + luaCommon + luaForget)
	scriptPlace     = valkey.NewLuaScript(luaAlways + luaCommon + luaPlace)
	scriptParked    = valkey.NewLuaScript(luaAlways + luaCommon + luaParked)

	scriptTasks  = valkey.NewLuaScript(luaAlways + luaTasks)
	scriptSecret = valkey.NewLuaScript(luaAlways + luaSecret)

	scriptExpireKeys = valkey.NewLuaScript(luaAlways + luaExpireKeys)
)

// luaAlways has a script run on a server that is at its memory limit. Those that hand messages out, settle and remove them have to: nobody else makes
// room there.
const luaAlways = "#!lua flags=allow-oom\n"

// keysOf returns the keys of a topic, and of a group of it, in the order that the scripts expect. A stream's own
// name is its hash tag: "{orders}:…" and "orders" are in one slot.
func keysOf(topic, group string) []string {
	base := "{" + topic + "}:tercet:"
	g := base + "group:" + group + ":"
	return []string{
		topic, base + "delayed", base + "staged", base + "placed",
		g + "leases", g + "next", g + "held", g + "aside", g + "parked", g + "why", g + "late",
	}
}
