output "load_balancer" {
  description = "Where clients connect."
  value       = aws_lb.this["proxy"].dns_name
}

output "admin_api" {
  description = "The Admin API, for the networks in `admin_cidr_blocks`."
  value       = "https://${aws_lb.this["admin"].dns_name}:8444"
}

output "admin_token" {
  description = "The value of the header `Kong-Admin-Token` for the user `kong_admin`."
  value       = random_password.admin_token.result
  sensitive   = true
}

output "node_role" {
  description = "The name of the nodes' IAM role. Add policies to it for the `aws` vault or the plugin `aws-lambda`."
  value       = aws_iam_role.node.name
}

output "follower_role" {
  description = "The name of the followers' IAM role, if there are followers. It needs the policies that you add to `node_role`."
  value       = one(aws_iam_role.follower[*].name)
}

output "backups" {
  description = "The S3 bucket with each node's last export of the configuration, unless there is a database."
  value       = one(aws_s3_bucket.backups[*].bucket)
}
