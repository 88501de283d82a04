// Package buildinfo reports which version of Tercet is running and what it was built from.
package buildinfo

import (
	"runtime"
	"runtime/debug"
	"strings"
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

// Version returns the version of the Tercet module that the go command recorded in this binary, as `go install` does, or "dev".
func Version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "dev"
	}
	return versionIn(info)
}

func versionIn(info *debug.BuildInfo) string {
	for _, m := range append([]*debug.Module{&info.Main}, info.Deps...) {
		if m.Path == "tercet.dev/tercet" && strings.HasPrefix(m.Version, "v") {
			return m.Version
		}
	}
	return "dev"
}
