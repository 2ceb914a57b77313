variable "package" {
  description = "Path of Troop's Debian package, such as troop_0.5.0_amd64.deb."
  type        = string

  validation {
    condition     = can(regex("_(amd64|arm64)\\.deb$", var.package))
    error_message = "Expected a file whose name ends with _amd64.deb or _arm64.deb. Download it from a release, or run ./release."
  }
}

variable "vpc_id" {
  description = "The network."
  type        = string
}

variable "subnet_ids" {
  description = "Subnets for the nodes and the database, one in each of at least two availability zones. Nodes must be able to connect to the internet."
  type        = list(string)
}

variable "load_balancer_subnet_ids" {
  description = "Subnets for the load balancer: public ones, unless `internal` is set."
  type        = list(string)
}

variable "internal" {
  description = "Whether only the network can reach the load balancer."
  type        = bool
  default     = false
}

variable "name" {
  description = "The name of all resources."
  type        = string
  default     = "troop"

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{2,25}$", var.name))
    error_message = "Expected 3 to 26 lower-case letters, digits and hyphens, starting with a letter."
  }
}

variable "nodes" {
  description = "Minimum number of nodes."
  type        = number
  default     = 3
}

variable "max_nodes" {
  description = "Maximum number of nodes. More are started if the CPU usage is above 70%."
  type        = number
  default     = 10
}

variable "followers" {
  description = "Minimum number of followers, which serve clients beside the nodes, but only copy their configuration. 0: none."
  type        = number
  default     = 0
}

variable "max_followers" {
  description = "Maximum number of followers. More are started if their CPU usage is above 70%."
  type        = number
  default     = 50
}

variable "read_only_followers" {
  description = "Whether the nodes reject all changes from followers, including the tokens and sessions that plugins store."
  type        = bool
  default     = false
}

variable "instance_type" {
  description = "Instance type of the nodes and followers. Its architecture must be that of `package`."
  type        = string
  default     = "t3.large"
}

variable "database" {
  description = "Whether the configuration is in PostgreSQL on RDS. Otherwise the nodes are a cluster. Changing it later needs the steps in README.md."
  type        = bool
  default     = false
}

variable "database_instance_class" {
  description = "Instance class of the database."
  type        = string
  default     = "db.t3.medium"
}

variable "admin_cidr_blocks" {
  description = "Private networks that can reach the Admin API, which also needs a token. Empty: the VPC."
  type        = list(string)
  default     = []
}

variable "ssh_key_name" {
  description = "Name of an EC2 key pair, to log in as `admin` from the networks in `admin_cidr_blocks`."
  type        = string
  default     = null
}

variable "settings" {
  description = "More settings of the nodes, such as { TROOP_LOG_LEVEL = \"info\" }."
  type        = map(string)
  default     = {}
}

variable "follower_settings" {
  description = "Settings in which followers differ. They have those of `settings`, except for the cluster, the database and the Admin API."
  type        = map(string)
  default     = {}
}
