// Package s3store keeps backups in Amazon S3 or a compatible object store.
package s3store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"tercet.dev/tercet/server/backup"
)

// Scheme begins the address of a destination in S3.
const Scheme = "s3://"

// These bound one request with its retries, so that a server that stops responding fails the command.
const (
	requestTimeout = 5 * time.Minute
	deleteTimeout  = 2 * time.Minute
)

// Store implements backup.Store on a bucket and a key prefix.
type Store struct {
	client         *s3.Client
	bucket, prefix string
}

// Open prepares the destination s3://BUCKET[/PREFIX]. Credentials, region and endpoint come from the AWS SDK's usual sources;
// a non-empty endpoint overrides the last. With a custom endpoint the bucket is in the path, unless virtualHosted puts it in the host name.
func Open(ctx context.Context, address, endpoint string, virtualHosted bool) (*Store, error) {
	bucket, prefix, _ := strings.Cut(strings.TrimPrefix(address, Scheme), "/")
	if bucket == "" {
		return nil, fmt.Errorf("%q names no bucket: want s3://BUCKET/PREFIX", address)
	}
	cfg, err := config.LoadDefaultConfig(ctx)
	if err != nil {
		return nil, fmt.Errorf("AWS configuration: %w", err)
	}
	client := s3.NewFromConfig(cfg, func(o *s3.Options) {
		o.Region = cmp.Or(o.Region, "us-east-1")
		if endpoint != "" {
			o.BaseEndpoint = &endpoint
		}
		// Many compatible servers support neither virtual-hosted buckets nor trailing checksums.
		o.UsePathStyle = o.BaseEndpoint != nil && !virtualHosted
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
		configureTransport(o)
	})
	return &Store{client, bucket, strings.Trim(prefix, "/")}, nil
}

func (s *Store) key(name string) *string { return aws.String(path.Join(s.prefix, name)) }

// Path implements backup.Store.
func (s *Store) Path(name string) string { return Scheme + path.Join(s.bucket, s.prefix, name) }

func (s *Store) wrap(name string, err error) error {
	if err == nil {
		return nil
	}
	if _, missing := errors.AsType[*types.NoSuchKey](err); missing {
		err = fs.ErrNotExist
	} else if _, archived := errors.AsType[*types.InvalidObjectState](err); archived {
		err = backup.ErrArchived
	}
	return fmt.Errorf("%s: %w", s.Path(name), err)
}

// Put implements backup.Store.
func (s *Store) Put(ctx context.Context, name string, data []byte) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	in := &s3.PutObjectInput{Bucket: &s.bucket, Key: s.key(name), Body: bytes.NewReader(data)}
	// Directory buckets do not take Content-MD5, and many compatible servers verify nothing else.
	if s.isDirectoryBucket() {
		sum := binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(data))
		in.ChecksumCRC32 = aws.String(base64.StdEncoding.EncodeToString(sum))
	} else {
		sum := md5.Sum(data)
		in.ContentMD5 = aws.String(base64.StdEncoding.EncodeToString(sum[:]))
	}
	_, err := s.client.PutObject(ctx, in)
	return s.wrap(name, err)
}

// isDirectoryBucket recognises a directory bucket or its access point by the reserved suffix, as the SDK does.
func (s *Store) isDirectoryBucket() bool {
	return strings.HasSuffix(s.bucket, "--x-s3") || strings.HasSuffix(s.bucket, "--xa-s3")
}

// Get implements backup.Store.
func (s *Store) Get(ctx context.Context, name string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	out, err := s.client.GetObject(ctx, &s3.GetObjectInput{Bucket: &s.bucket, Key: s.key(name)})
	if err != nil {
		return nil, s.wrap(name, err)
	}
	defer out.Body.Close()
	data, err := io.ReadAll(out.Body)
	return data, s.wrap(name, err)
}

// Delete implements backup.Store.
func (s *Store) Delete(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, deleteTimeout)
	defer cancel()
	_, err := s.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: &s.bucket, Key: s.key(name)})
	return s.wrap(name, err)
}

// List implements backup.Store.
func (s *Store) List(ctx context.Context, folder string) (map[string]backup.Object, error) {
	listed, _, err := s.objects(ctx, folder)
	objects := make(map[string]backup.Object, len(listed))
	for name, o := range listed {
		archived := o.StorageClass == types.ObjectStorageClassGlacier || o.StorageClass == types.ObjectStorageClassDeepArchive
		objects[name] = backup.Object{Size: aws.ToInt64(o.Size), Archived: archived}
	}
	return objects, err
}

// objects returns the objects directly in a folder by file name, and the server's time, which is zero if it sent none.
func (s *Store) objects(ctx context.Context, folder string) (objects map[string]types.Object, now time.Time, err error) {
	prefix := *s.key(folder) + "/"
	objects = make(map[string]types.Object)
	pages := s3.NewListObjectsV2Paginator(s.client, &s3.ListObjectsV2Input{Bucket: &s.bucket, Prefix: &prefix, Delimiter: aws.String("/")})
	for pages.HasMorePages() {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		page, err := pages.NextPage(ctx)
		cancel()
		if err != nil {
			return nil, now, s.wrap(folder, err)
		}
		now, _ = awsmiddleware.GetServerTime(page.ResultMetadata)
		for _, o := range page.Contents {
			if name := strings.TrimPrefix(aws.ToString(o.Key), prefix); name != "" {
				objects[name] = o
			}
		}
	}
	return objects, now, nil
}
