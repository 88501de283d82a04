package api

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// Backup requests a backup stream, which package backup reads. bytesPerSecond limits how fast the node reads its files; 0 is no limit.
// recipientsHash is empty unless the backup will be encrypted.
func (c *Client) Backup(ctx context.Context, known []byte, recipientsHash string, bytesPerSecond int64) (io.ReadCloser, error) {
	query := url.Values{"bytesPerSecond": {strconv.FormatInt(bytesPerSecond, 10)}}
	if recipientsHash != "" {
		query.Set("recipientsHash", recipientsHash)
	}
	res, _, err := c.do(ctx, request{
		method: http.MethodPost, path: "/v1/backup?" + query.Encode(),
		header: http.Header{"Content-Type": {"application/octet-stream"}}, body: known, repeatable: true,
	})
	if err != nil {
		return nil, err
	}
	return res.Body, nil
}

// BackupRecord describes a successful backup.
type BackupRecord struct {
	ID          string    `json:"id"`
	Created     time.Time `json:"created"`
	ClusterID   string    `json:"clusterId"`
	Node        string    `json:"node"`
	Bytes       int64     `json:"bytes"`
	Encrypted   bool      `json:"encrypted"`
	Destination string    `json:"destination"`
}

// RecordBackup stores a backup as the cluster's last successful one.
func (c *Client) RecordBackup(ctx context.Context, r BackupRecord) error {
	return c.change(ctx, http.MethodPut, "/v1/backup/last", r, nil)
}
