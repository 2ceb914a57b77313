# Applies the configuration to a mock of AWS, which creates nothing and needs no account. validate.sh runs this.

mock_provider "aws" {
  mock_data "aws_vpc" {
    defaults = { cidr_block = "10.0.0.0/16" }
  }
  mock_resource "aws_lb" {
    defaults = {
      arn      = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/net/troop/1"
      dns_name = "balancer.example"
    }
  }
  mock_resource "aws_lb_target_group" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/troop/1" }
  }
  mock_resource "aws_iam_instance_profile" {
    defaults = { arn = "arn:aws:iam::123456789012:instance-profile/troop" }
  }
  mock_resource "aws_launch_template" {
    defaults = { id = "lt-0123456789abcdef0" }
  }
}

variables {
  package                  = "troop_0.0.0_amd64.deb"
  vpc_id                   = "vpc-1"
  subnet_ids               = ["subnet-a", "subnet-b"]
  load_balancer_subnet_ids = ["subnet-c", "subnet-d"]
}

run "there_are_no_followers_by_default" {
  assert {
    condition     = length(aws_autoscaling_group.followers) == 0 && !contains(keys(aws_lb_listener.this), "link")
    error_message = "There are resources for followers."
  }
  assert {
    condition     = !strcontains(aws_secretsmanager_secret_version.settings.secret_string, "FOLLOWER")
    error_message = "The nodes accept followers."
  }
}

run "a_cluster_writes_backups" {
  assert {
    condition     = strcontains(aws_iam_role_policy.node.policy, "s3:PutObject")
    error_message = "The nodes may not write backups."
  }
  assert {
    condition     = strcontains(aws_iam_role_policy.node.policy, "s3:ListBucket")
    error_message = "The nodes can't find the newest backup."
  }
  assert {
    condition     = strcontains(base64decode(aws_launch_template.node.user_data), "backups=${output.backups}\n")
    error_message = "The nodes don't know the bucket."
  }
}

run "followers_only_get_their_own_credential" {
  variables {
    followers           = 2
    read_only_followers = true
    settings            = { TROOP_LOG_LEVEL = "info", TROOP_CLUSTER_MAX_ISOLATION = "1h", TROOP_PG_RO_PASSWORD = "secret" }
  }

  assert {
    condition = keys(local.follower_settings) == [
      "TROOP_ADMIN_LISTEN", "TROOP_CLUSTER_FOLLOW", "TROOP_CLUSTER_MAX_ISOLATION", "TROOP_CLUSTER_READ_ONLY_SECRET", "TROOP_LOG_LEVEL",
      "TROOP_PORT_MAPS", "TROOP_PROXY_LISTEN", "TROOP_STATUS_LISTEN",
    ]
    error_message = "Followers have other settings than expected."
  }
  assert {
    condition     = local.settings.TROOP_CLUSTER_READ_ONLY_SECRET == local.follower_settings.TROOP_CLUSTER_READ_ONLY_SECRET
    error_message = "The nodes don't accept the secret of the followers."
  }
  assert {
    condition     = local.follower_settings.TROOP_CLUSTER_FOLLOW == "balancer.example:${aws_lb_listener.this["link"].port}"
    error_message = "Followers don't connect to the listener for them."
  }
  assert {
    condition     = !strcontains(aws_iam_role_policy.follower[0].policy, aws_secretsmanager_secret.settings.arn)
    error_message = "Followers can read the settings of the nodes."
  }
}

run "the_admin_token_only_travels_over_tls" {
  assert {
    condition     = output.admin_api == "https://balancer.example:8444" && local.settings.TROOP_ADMIN_LISTEN == "0.0.0.0:8444 ssl"
    error_message = "The Admin API has no TLS."
  }
  assert {
    condition     = aws_lb_target_group.this["api"].port == 8444 && aws_vpc_security_group_ingress_rule.admins[0].to_port == 8444
    error_message = "The load balancer doesn't lead to the port with TLS."
  }
}

run "a_change_of_the_storage_is_rejected" {
  command = plan
  variables {
    database = true
  }
  expect_failures = [terraform_data.storage]
}

run "the_storage_changes_on_request" {
  command = plan
  variables {
    database = true
  }
  plan_options {
    replace = [terraform_data.storage]
  }

  assert {
    condition     = length(aws_db_instance.this) == 1
    error_message = "There is no database."
  }
}
