// Package buildinfo reports which version of Tercet is running and what it was built from.
package buildinfo

import (
	"runtime"
	"runtime/debug"
)

// Build is what `tercet version` prints.
type Build struct {
	Version  string `json:"version"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
	Raft     string `json:"raft"`
	Pebble   string `json:"pebble"`
}

// Read returns the build of this binary. version is the one that the linker set.
func Read(version string) Build {
	b := Build{Version: version, Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, m := range info.Deps {
			switch m.Path {
			case "github.com/hashicorp/raft":
				b.Raft = m.Version
			case "github.com/cockroachdb/pebble/v2":
				b.Pebble = m.Version
			}
		}
	}
	return b
}
