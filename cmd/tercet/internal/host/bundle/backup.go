package bundle

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// Backup says where the hosts' timers write.
type Backup struct {
	// Destination is s3://BUCKET/PREFIX, a directory on the hosts, or empty for each host's default directory.
	Destination string `json:"destination,omitempty"`
	Endpoint    string `json:"endpoint,omitempty"`
	Region      string `json:"region,omitempty"`
	// Keep is the number of backups that the timers keep, or 0 for KeepDefault.
	Keep uint `json:"keep,omitempty"`
	// Recipient is the age public key.
	Recipient string `json:"recipient"`
}

// KeepDefault is a week of daily backups.
const KeepDefault = 7

// RecentBackup is the age below which a backup makes a timer skip its run. It is far longer than the half hour over which
// the hosts' timers spread, and far shorter than their interval.
const RecentBackup = "6h"

// These values go into systemd's files, which give a meaning to white space and most punctuation.
var (
	destination = regexp.MustCompile(`^((s3://\w|/[\w.])[\w./@+=,-]*)?$`)
	endpoint    = regexp.MustCompile(`^(https?://[\w.:/\[\]-]+)?$`)
	word        = regexp.MustCompile(`^[\w-]*$`)
)

// InS3 reports whether the destination is a bucket.
func (b Backup) InS3() bool { return strings.HasPrefix(b.Destination, "s3://") }

// Check names an invalid value by its flag of `tercet cluster init`.
func (b Backup) Check() error {
	switch {
	case !destination.MatchString(b.Destination):
		return fmt.Errorf("--backup %q: want s3://BUCKET/PREFIX or an absolute path on the hosts, "+
			"with no special characters but . / _ - @ + = and commas", b.Destination)
	case !endpoint.MatchString(b.Endpoint):
		return errors.New("--s3-endpoint: want an http or https URL without a user or query")
	case !word.MatchString(b.Region):
		return fmt.Errorf("--s3-region %q: want a name such as eu-west-1", b.Region)
	case !word.MatchString(b.Recipient):
		return errors.New("the backups' public key is invalid")
	}
	return nil
}

// Environment returns the variables, as NAME=VALUE, with which the AWS SDK finds the bucket.
func (b Backup) Environment() (env []string) {
	if b.Region != "" {
		env = append(env, "AWS_REGION="+b.Region)
	}
	if b.Endpoint != "" {
		env = append(env, "AWS_ENDPOINT_URL_S3="+b.Endpoint)
	}
	return env
}
