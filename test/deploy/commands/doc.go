// Package commands runs the commands of docs/production.md without root or systemd, on loopback addresses. It is quick
// enough for every CI run. The package hosts runs them with the real package, ssh and systemd.
package commands
