package buildinfo

import (
	"runtime/debug"
	"testing"
)

func TestVersion(t *testing.T) {
	const tercet = "tercet.dev/tercet"
	for want, info := range map[string]debug.BuildInfo{
		"v1.2.0": {Main: debug.Module{Path: tercet, Version: "v1.2.0"}},
		"v1.3.0": {Main: debug.Module{Path: "example.com/shop", Version: "v9.0.0"}, Deps: []*debug.Module{{Path: tercet, Version: "v1.3.0"}}},
		"dev":    {Main: debug.Module{Path: tercet, Version: "(devel)"}},
	} {
		if got := versionIn(&info); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}
