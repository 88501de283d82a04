// Package clients embeds the client libraries that `tercet init` copies into a project.
package clients

import "embed"

// Files holds the libraries' modules, by their paths in this directory.
//
//go:embed python/src/tercet_queue/*.py js/src/*.ts js/dist/*/*.js js/dist/*/*.d.ts
var Files embed.FS
