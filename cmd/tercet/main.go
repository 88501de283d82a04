// Command tercet is the whole product in one binary: the node, the local cluster, and the command line
// client.
package main

import (
	"cmp"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"tercet.dev/tercet/internal/buildinfo"
	"tercet.dev/tercet/internal/sys/timerslack"
)

// version is set by the linker (see Makefile). Without that, main takes the version of the module.
var version string

func init() {
	switch commandOf(os.Args[1:]) {
	case "server", "standalone", "valkey-server":
		timerslack.Widen()
	}
}

func main() {
	version = cmp.Or(version, buildinfo.Version())
	command := commandOf(os.Args[1:])
	// First of all: a signal that arrives while the process is still starting must end it in good order too.
	signals := make(chan os.Signal, 4)
	if command != "wal" { // reads a log, which may take minutes, and can be ended anywhere
		signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	}
	// Closing the terminal stops a local cluster as Ctrl-C does, except under nohup.
	if (command == "dev" || command == "bench") && !signal.Ignored(syscall.SIGHUP) {
		signal.Notify(signals, syscall.SIGHUP)
	}
	os.Exit(newApp(os.Stdin, os.Stdout, os.Stderr, signals).run(os.Args[1:]))
}

// commandOf returns the first word of the arguments that is no flag.
func commandOf(args []string) string {
	for _, a := range args {
		if !strings.HasPrefix(a, "-") {
			return a
		}
	}
	return ""
}
