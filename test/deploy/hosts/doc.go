// Package hosts runs the commands of docs/production.md on Debian hosts with systemd, sshd, sudo and Tercet's package.
//
// Each test runs again as the first process of new namespaces, its site, where it acts as the operator. The site's
// network has no route out, and every process and mount ends with the test. A host is a container in the site: see
// testdata/init. Its files are an overlay on the image that .ci/host-image builds.
package hosts
