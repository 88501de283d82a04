// Package image has what the commands' defaults in the container image share.
package image

const (
	// Volume is where the image keeps its data.
	Volume = "/var/lib/tercet"
	// Networks are the networks of other containers and of the host.
	Networks = "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,127.0.0.0/8,::1/128"
	// InsecureHint follows an error about missing authentication.
	InsecureHint = "for development or CI, allow use without authentication: docker run -e TERCET_INSECURE=true"
)
