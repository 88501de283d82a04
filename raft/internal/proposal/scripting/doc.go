// Package scripting runs scripts, and commands that exceed an entry's work budget, on the leader
// (Runner), and holds back the commands that would conflict with them (Fence). See compat/SCRIPTS.md.
package scripting
