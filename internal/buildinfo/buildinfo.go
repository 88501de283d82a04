// Package buildinfo reports which version of Tercet is running and what it was built from.
package buildinfo

import (
	_ "embed"
	"regexp"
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

// sourceVersion is the version of this source tree. The Makefile reads the same file.
//
//go:embed VERSION
var sourceVersion string

// SourceVersion returns the version of this source tree, without a commit. The client libraries have the same one.
func SourceVersion() string { return strings.TrimSpace(sourceVersion) }

// pseudoVersion matches the version that the go command gives a commit without a tag.
var pseudoVersion = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{8})[0-9a-f]{4}(\+dirty)?$`)

// Version returns the module's tag if the go command recorded one in this binary. Otherwise it
// returns the source tree's version, with the commit if that is known.
func Version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		info = new(debug.BuildInfo)
	}
	return versionIn(info, SourceVersion())
}

func versionIn(info *debug.BuildInfo, source string) string {
	for _, m := range append([]*debug.Module{&info.Main}, info.Deps...) {
		if m.Path != "tercet.dev/tercet" || m.Replace != nil || !strings.HasPrefix(m.Version, "v") {
			continue
		}
		if commit := pseudoVersion.FindStringSubmatch(m.Version); commit != nil {
			return source + "+" + commit[1] + strings.ReplaceAll(commit[2], "+", ".")
		}
		return m.Version
	}
	return source
}
