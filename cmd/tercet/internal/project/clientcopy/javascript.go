package clientcopy

import (
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"

	"tercet.dev/tercet/clients"
)

// JavaScriptFolder is where the JavaScript library goes. With an extension, it is also the module for pushed routes.
const JavaScriptFolder = "lib/tercet"

// sharedModule has all of the library that is neither an entry point nor for pushed routes.
const sharedModule = "client"

var workerEntries = []string{"index", "send", "consume"}

// JavaScript describes the copy that a Node.js project needs.
type JavaScript struct {
	// Worker and Push choose the entry points. Only Push needs @vercel/queue.
	Worker, Push bool
	// TypeScript copies the source, whose imports then end in Extension.
	TypeScript bool
	Extension  string
	// CommonJS is the module system of the compiled code.
	CommonJS bool
}

// Files returns a module for each entry point, and the one that they share.
func (j JavaScript) Files() (files []File) {
	const directives = "/* eslint-disable */\n// biome-ignore-all lint: generated\n// biome-ignore-all format: generated\n// @ts-nocheck\n"
	add := func(path, code string) {
		if j.TypeScript {
			code = regexp.MustCompile(`from "\./([\w/-]+)\.js"`).ReplaceAllString(code, `from "./${1}`+j.Extension+`"`)
		}
		files = append(files, File{JavaScriptFolder + path, marked("//", directives, code)})
	}
	forward := func(path, comment, target string) {
		if j.CommonJS && strings.HasSuffix(path, ".js") {
			add(path, comment+`module.exports = require("`+target+"\");\n")
		} else {
			add(path, comment+`export * from "`+target+"\";\n")
		}
	}
	entries := []string{"testing"}
	if j.Worker {
		entries = append(entries, workerEntries...)
	}
	if j.Push {
		entries = append(entries, "push")
		const comment = "// Sends messages and handles pushes, with TERCET_URL, TERCET_TOKEN and TERCET_WEBHOOK_SECRET.\n"
		forward(j.extensions()[0], comment, "./tercet/push.js")
	}
	for _, extension := range j.extensions() {
		for _, name := range append(entries, sharedModule) {
			joined := join(name, extension)
			if j.CommonJS && extension == ".js" {
				add("/"+name+extension, joined.commonJS())
			} else {
				add("/"+name+extension, joined.esModule())
			}
		}
	}
	return files
}

func (j JavaScript) extensions() []string {
	if j.TypeScript {
		return []string{".ts"}
	}
	return []string{".js", ".d.ts"}
}

func sourceModules() (names []string) {
	paths, _ := fs.Glob(clients.Files, "js/src/*.ts") // the pattern is valid
	for _, p := range paths {
		names = append(names, strings.TrimSuffix(path.Base(p), ".ts"))
	}
	return names
}

// fileOf returns the module of a copy that has a module of the source.
func fileOf(module string) string {
	switch {
	case module == "testing" || slices.Contains(workerEntries, module):
		return module
	case strings.HasPrefix(module, "push"):
		return "push"
	}
	return sharedModule
}
