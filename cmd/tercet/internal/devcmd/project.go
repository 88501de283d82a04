package devcmd

import (
	"bytes"
	"os"
	"path/filepath"

	"tercet.dev/tercet/cmd/tercet/internal/project/vercel"
	"tercet.dev/tercet/internal/input/userfile"
)

// The files of a project that `tercet dev` reads.
const (
	manifestFile = "tercet.yaml"
	triggersFile = "tercet.triggers.json"
	vercelFile   = "vercel.json"
)

// findTriggers returns the default of --vercel-json. A vercel.json that has triggers comes first, as it always has.
func (a *app) findTriggers() string {
	if !exists(vercelFile) {
		return triggersFile
	}
	if !exists(triggersFile) {
		return vercelFile
	}
	if !hasTriggers(vercelFile) {
		return triggersFile
	}
	a.Note("WARNING: %s is ignored, because %s has triggers; move them to %[1]s and start again", triggersFile, vercelFile)
	return vercelFile
}

func hasTriggers(file string) bool {
	data, _ := userfile.Read(file) // a file that cannot be read has no triggers
	consumers, _ := vercel.Parse(data, os.DirFS(filepath.Dir(file)))
	return len(consumers) > 0
}

func exists(file string) bool {
	_, err := os.Lstat(file)
	return err == nil
}

// secretVariables returns the names under which the project in dir gets the signing secret. WEBHOOK_SECRET may belong to another
// service, so it is left alone if the project's helper, or without one its manifest, uses Tercet's own name.
func secretVariables(dir string) []string {
	const own = "TERCET_WEBHOOK_SECRET"
	var text []byte
	for _, folder := range []string{"lib", "src/lib"} {
		for _, name := range []string{"tercet.ts", "tercet.js"} {
			if text == nil {
				text, _ = userfile.Read(filepath.Join(dir, folder, name))
			}
		}
	}
	if text == nil {
		text, _ = userfile.Read(filepath.Join(dir, manifestFile))
	}
	if bytes.Contains(text, []byte(own)) {
		return []string{own}
	}
	return []string{"WEBHOOK_SECRET", own}
}
