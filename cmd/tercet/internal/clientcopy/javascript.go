package clientcopy

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// JavaScriptFolder is where the JavaScript library goes. With an extension, it is also the module for pushed routes.
const JavaScriptFolder = "lib/tercet"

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

// Files returns the entry points and all that they import.
func (j JavaScript) Files() (files []File) {
	const directives = "/* eslint-disable */\n// biome-ignore-all lint: generated\n// biome-ignore-all format: generated\n// @ts-nocheck\n"
	imports := regexp.MustCompile(`from "\./([\w/-]+)\.js"`)
	add := func(path, code string) {
		if j.TypeScript {
			code = imports.ReplaceAllString(code, `from "./${1}`+j.Extension+`"`)
		}
		files = append(files, File{JavaScriptFolder + path, marked("//", directives, code)})
	}
	modules := []string{"testing"}
	if j.Worker {
		modules = append(modules, "index", "send", "consume")
	}
	if j.Push {
		modules = append(modules, "push")
		const comment = "// Sends messages and handles pushes, with TERCET_URL, TERCET_TOKEN and TERCET_WEBHOOK_SECRET.\n"
		const exports = comment + "export * from \"./tercet/push.js\";\n"
		switch {
		case j.TypeScript:
			add(".ts", exports)
		case j.CommonJS:
			add(".js", comment+"module.exports = require(\"./tercet/push.js\");\n")
		default:
			add(".js", exports)
		}
	}
	for i := 0; i < len(modules); i++ {
		name := modules[i]
		code := source("js/src/" + name + ".ts")
		for _, match := range imports.FindAllStringSubmatch(code, -1) {
			if !slices.Contains(modules, match[1]) {
				modules = append(modules, match[1])
			}
		}
		if j.TypeScript {
			add("/"+name+".ts", code)
		} else {
			add("/"+name+".js", j.compiled(name+".js"))
			add("/"+name+".d.ts", j.compiled(name+".d.ts"))
		}
	}
	return files
}

// compiled returns a file of the library's build, without the line that marks it there.
func (j JavaScript) compiled(name string) string {
	system := "esm"
	if j.CommonJS {
		system = "cjs"
	}
	_, code, _ := strings.Cut(source(fmt.Sprintf("js/dist/%s/%s", system, name)), "\n")
	return code
}
