package backup_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/backup/s3store"
	"tercet.dev/tercet/test/harness"
)

// TestS3 runs against SeaweedFS, which checks request signatures.
func TestS3(t *testing.T) {
	testenv.Integration(t)
	dir := t.TempDir()
	for name, value := range map[string]string{
		"AWS_EC2_METADATA_DISABLED": "true", "AWS_ACCESS_KEY_ID": "tercet", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_PROFILE": "",
		"AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	} {
		t.Setenv(name, value)
	}
	port, err := freeport.Choose(8)
	if err != nil {
		t.Fatal(err)
	}
	endpoint := "http://127.0.0.1:" + strconv.Itoa(port)
	argv := []string{"weed", "server", "-dir", dir, "-ip", "127.0.0.1", "-s3", "-s3.ip.bind", "127.0.0.1", "-s3.port.iceberg", "0",
		"-master.telemetry=false", "-master.raftHashicorp", "-master.electionTimeout", "1s", "-master.volumeSizeLimitMB", "64", "-volume.max", "32", "-volume.minFreeSpace", "0"}
	for i, flag := range []string{"s3.port", "s3.port.grpc", "master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc"} {
		argv = append(argv, "-"+flag, strconv.Itoa(port+i))
	}
	harness.StartProcess(t, filepath.Join(dir, "weed.log"), dir, []string{"AWS_ACCESS_KEY_ID=tercet", "AWS_SECRET_ACCESS_KEY=secret"}, argv...)

	s, err := s3store.Open(t.Context(), "s3://backups/with a/prefix/", endpoint, false)
	if err != nil {
		t.Fatal(err)
	}
	admin := s3.New(s3.Options{Region: "us-east-1", BaseEndpoint: &endpoint, UsePathStyle: true, Credentials: credentials.NewStaticCredentialsProvider("tercet", "secret", "")})
	harness.Until(t, 2*time.Minute, "a writable bucket", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, created := admin.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: aws.String("backups")})
		if err := s.Put(ctx, "probe/probe", make([]byte, 1<<20)); err != nil {
			return fmt.Errorf("%w; creating the bucket: %w", err, created)
		}
		return nil
	})
	testStore(t, s)
}
