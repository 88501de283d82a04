// Package hosts runs the commands of docs/production.md on hosts in Linux namespaces.
package hosts
