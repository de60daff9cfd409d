# Wraps ../cloudformation.yaml, so that there is one description of the cluster.

terraform {
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = ">= 5.0"
    }
  }
}

variable "name" {
  description = "The name of the stack."
  type        = string
  default     = "forebay"
}

variable "parameters" {
  description = "The template's parameters. It needs Vpc, Subnet, Network, Image, PackageBucket and PackageKey."
  type        = map(string)
}

resource "aws_cloudformation_stack" "forebay" {
  name          = var.name
  template_body = file("${path.module}/../cloudformation.yaml")
  parameters    = var.parameters
  capabilities  = ["CAPABILITY_IAM"]

  # An update must not replace the hosts, because their drives go with them.
  policy_body = jsonencode({
    Statement = [
      { Effect = "Allow", Principal = "*", Action = "Update:*", Resource = "*" },
      { Effect = "Deny", Principal = "*", Action = "Update:*", Resource = "LogicalResourceId/Host*" },
    ]
  })
}

output "cluster" {
  description = "Hosts, ClientSecurityGroup, ClusterKeySecret and Bucket."
  value       = aws_cloudformation_stack.forebay.outputs
}
